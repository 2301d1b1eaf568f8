"""Both test helpers run a project as it is deployed, and the in-memory one ignores no option."""

from __future__ import annotations

import asyncio
import decimal
import os
import re
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import CallOptions, Client, LocalCluster, Session, durable, errors, testing
from snakepit._local._project import read_project
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._testing import _settings, _support
from snakepit._transport import _methods
from tests.support.real_nodes import local_cluster, needs_nodes

MANIFEST = """
[project]
name = "corner.shop"
version = "1"

[tool.snakepit]
adapter = "corner_shop.Shop"
exclude = ["*.txt"]
env.SHOP_CURRENCY = "EUR"
"""
TOOLS = """
import contextvars, os, sqlite3, uuid
from snakepit import Transaction, durable, tool

DATABASE = sqlite3.connect(":memory:")
CURRENCY = os.environ["SHOP_CURRENCY"]
APP = contextvars.ContextVar("app")

class Shop:
    def __init__(self):
        APP.set("shop")
        self.cart = []

    @tool
    def buy(self, item: str) -> list[str]:
        print("sold for", CURRENCY)
        self.cart.append(item)
        return self.cart

    @tool
    def query(self) -> int:
        return DATABASE.execute("select 1").fetchone()[0]

    @tool(thread_sensitive=True)
    def careful_query(self) -> int:
        return self.query()

    @tool
    def price(self) -> int:
        return "free"

    @tool
    def add(self, session: Transaction, amount: int) -> int:
        session["total"] = session.get("total", 0) + amount
        return session["total"]

    @tool
    def apps(self):
        yield APP.get()

    @durable
    def ticket(self, kind: str) -> str:
        return uuid.uuid4().hex
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("shop")
    (folder / "pyproject.toml").write_text(MANIFEST)
    (folder / "src").mkdir()
    (folder / "src/corner_shop.py").write_text(TOOLS)
    return folder


@pytest.fixture(scope="module")
def cluster(project: Path) -> Iterator[LocalCluster]:
    with local_cluster(project=project, workers=1) as cluster:
        yield cluster


@pytest.fixture(params=["memory", pytest.param("node", marks=needs_nodes)])
def client(request: pytest.FixtureRequest, project: Path) -> Iterator[Client]:
    if request.param == "memory":
        with testing.connect(project=project / "src/corner_shop.py", principal="ada") as client:
            yield client
    else:
        with request.getfixturevalue("cluster").connect(principal="ada") as client:
            yield client


@pytest.fixture
def session(client: Client) -> Session:
    return client.create_session(uuid.uuid4().hex)


def test_tools_run_with_the_settings_of_the_project(client: Client) -> None:
    client.call("buy", item="a")
    result = client.call("buy", item="b")
    assert (result.value, result.stdout, result.pool) == (["a", "b"], "sold for EUR\n", "corner-shop")
    with pytest.raises(errors.ToolError, match="ProgrammingError") as raised:
        client.call("query")
    assert "thread_sensitive=True" in raised.value.hint
    assert client.call("careful_query").value == 1
    with pytest.raises(errors.ToolError, match="result"):
        client.call("price")
    assert list(client.stream("apps")) == ["shop"]


def test_only_the_pool_of_the_project_exists(client: Client) -> None:
    assert client.call("careful_query", pool="corner-shop").value == 1
    with pytest.raises(errors.NotFound, match="gpu"):
        client.call("careful_query", pool="gpu")
    assert "there is no pool gpu" in client.submit("careful_query", pool="gpu").status().reason


def test_access_rules(client: Client, session: Session) -> None:
    rule = {"principals": ["a*"], "tools": ["add"]}
    session.register("total", 1, access={"read": rule, "write": rule})
    bob = session.with_options(principal="bob")
    forbidden: list[Callable[[], object]] = [
        lambda: bob["total"],
        lambda: bob.get_many("total"),
        lambda: list(bob.history("total")),
        lambda: bob.put("total", 2),
        lambda: bob.set("total", 2),
        lambda: bob.add("total"),
        lambda: bob.update({"total": 2}),
        lambda: bob.register("total", 2),
        lambda: bob.rollback("total", 1),
        lambda: bob.delete("total"),
        lambda: bob.set_access("total", None),
    ]
    for request in forbidden:
        with pytest.raises(errors.Denied, match=r'"bob" may not (read|write) variable total'):
            request()
    assert bob.names() == []
    assert client.call("add", bob, amount=2).value == 3
    with pytest.raises(errors.Invalid, match="not a set of rules"):
        session.set_access("total", {"write": ["ada"]})
    session.set_access("total", None)
    assert bob["total"] == 3


def test_registering_constrains_an_assigned_variable(session: Session) -> None:
    session["x"] = "text"
    session.register("x", 1, constraints={"max": 5})
    with pytest.raises(errors.Invalid, match="above maximum"):
        session["x"] = 6


def test_idempotency_keys(client: Client, session: Session) -> None:
    results = [client.call("add", session, amount=10, idempotency_key="k") for _ in range(2)]
    assert [(result.value, result.recorded) for result in results] == [(10, False), (10, True)]
    with pytest.raises(errors.Invalid) as caught:
        client.call("add", session, amount=11, idempotency_key="k")
    assert caught.value.reason == "key_reused"
    for_bob = CallOptions(idempotency_key="k", principal="bob")
    assert client.call("add", session, options=for_bob, amount=10).value == 20


def test_equal_durable_calls_with_one_request_id_share_a_job(client: Client, session: Session) -> None:
    first, again, other = (client.call("ticket", session, kind=kind, request_id="r").value for kind in "aab")
    assert first == again != other


def test_the_dependents_of_a_job_are_limited(session: Session) -> None:
    first = session.submit("add", amount=1, delay_s=3600)
    for _ in range(16):
        session.submit("add", amount=1, when_ended=[first])
    with pytest.raises(errors.Exhausted, match="16 jobs already wait"):
        session.submit("add", amount=1, when_ended=[first])


def test_subjects(client: Client) -> None:
    assert client.create_session("sealed:a", subject="ada").info().subject == "ada"
    with pytest.raises(errors.Invalid, match="sealed:"):
        client.create_session("open", subject="ada")


@needs_nodes
def test_a_project_has_the_same_settings_when_it_is_deployed(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text(
        "project = {name = 'a', version = '1'}\n[tool.snakepit]\nadapter = 'app'\nsize = 1"
    )
    (tmp_path / "app.py").write_text("from snakepit import tool\n@tool\ndef hello(): ...")
    deploy = [os.environ["SNAKEPIT_BIN"], "deploy", "--endpoints", cluster.endpoints[0]]
    subprocess.run([*deploy, "--set", f"python={sys.executable}"], cwd=tmp_path, check=True)
    expected = read_project(tmp_path)
    with cluster.connect() as client:
        deployed = {pool.name: dict(pool.definition) for pool in client.pools()}[expected.name]
    del deployed["python"]
    assert deployed == expected.settings


@needs_nodes
def test_a_cluster_reports_a_broken_project_and_restarts_with_a_fixed_one(
    project: Path, tmp_path: Path
) -> None:
    with pytest.raises(errors.Unavailable, match="there is no module missing"):
        LocalCluster(project=project, adapter="missing", workers=1, dir=tmp_path).start()
    with LocalCluster(project=project, workers=1, dir=tmp_path) as cluster, cluster.connect() as client:
        assert client.call("careful_query").value == 1


def test_closing_the_client_restores_the_environment(project: Path) -> None:
    testing.connect(project=project).close()
    assert "SHOP_CURRENCY" not in os.environ
    assert not [path for path in sys.path if path.startswith(str(project))]


@pytest.mark.parametrize(
    ("manifest", "message"),
    [
        ("[project", "cannot read"),
        ("tool = 1", "sets no adapter"),
        (f"{MANIFEST}slots = 0", "slots in"),
        (f"{MANIFEST}concurrency = 'threads'", "concurrency in"),
    ],
)
def test_an_invalid_project_names_the_cause(tmp_path: Path, manifest: str, message: str) -> None:
    (tmp_path / "pyproject.toml").write_text(manifest)
    with pytest.raises(errors.Invalid, match=message):
        testing.connect(project=tmp_path)


@needs_nodes
def test_a_bare_client_stays_in_memory(
    project: Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", cluster.endpoints[0])

    def earlier_client() -> None:
        bare.session("bank").add("deposits")

    def own_thread() -> None:
        with ThreadPoolExecutor() as threads:
            threads.submit(earlier_client).result()

    async def new_client() -> None:
        async with snakepit.connect_async(principal="teller") as client:
            await asyncio.create_task(client.session("bank").add("deposits"))

    tools: list[Callable[[], object]] = [earlier_client, own_thread, new_client]
    with snakepit.connect() as bare:
        real = bare.create_session("bank")
        for given in (project, None):
            with testing.connect(tools, project=given) as client:
                bank = client.create_session("bank")
                for tool in tools:
                    client.call(tool.__name__)
                assert [version.who for version in bank.history("deposits")] == ["teller", "test", "test"]
        assert "deposits" not in real


@needs_nodes
@pytest.mark.parametrize("tool", ["sync_items", "async_items"])
def test_a_closed_client_with_an_unfinished_stream_leaves_bare_clients_alone(
    project: Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, tool: str
) -> None:
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", cluster.endpoints[0])
    released = threading.Event()

    def sync_items() -> Iterator[int]:
        yield 1
        released.wait()

    async def async_items() -> AsyncIterator[int]:
        yield 1
        await asyncio.to_thread(released.wait)

    try:
        with snakepit.connect() as bare:
            real = bare.create_session(tool)
            real["owner"] = "ada"
            with testing.connect([sync_items, async_items], project=project) as client:
                assert next(iter(client.stream(tool))) == 1
            assert real["owner"] == "ada"
    finally:
        released.set()


def slow() -> None:
    time.sleep(0.05)


def slow_items() -> Iterator[None]:
    time.sleep(0.05)
    yield None


@durable(rate="1/m")
def paced() -> None:
    pass


def use_an_expired_session(client: testing.MemoryClient) -> None:
    session = client.create_session("s", ttl_s=3600)
    client.run_jobs(advance_s=3601)
    session.get("x")


def send_a_new_header(client: testing.MemoryClient) -> None:
    client._endpoints.unary(replace(_methods.PING, metadata=(("x-new", "1"),)), pb.PingRequest())


@pytest.mark.parametrize(
    ("use", "warning"),
    [
        (lambda client: client.call("slow", timeout_s=0.01), "call of slow exceed its timeout"),
        (lambda client: list(client.stream("slow_items", timeout_s=0.01)), "slow_items exceed its timeout"),
        (lambda client: client.submit("slow", timeout_s=0.01).result(), "job of slow exceed its timeout"),
        (lambda client: [client.call("paced") for _ in range(2)], "paced exceed its rate limit"),
        (lambda client: client.call("slow", pool="gpu"), "ignores pool='gpu'"),
        (lambda client: client.submit("slow", pool="gpu"), "ignores pool='gpu'"),
        (lambda client: client.create_session("s").put("x", "x" * 5_000_000), "value_bytes_max"),
        (lambda client: client.create_session("s", enable_telemetry=True), "ignores enable_telemetry"),
        (use_an_expired_session, "beyond its TTL"),
        (send_a_new_header, "ignores the header x-new"),
    ],
)
def test_what_is_not_enforced_warns(use: Callable[[Any], object], warning: str) -> None:
    with testing.connect([slow, slow_items, paced]) as client, pytest.warns(RuntimeWarning, match=warning):
        use(client)


def test_unlisted_fields_and_settings_warn(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setitem(_support.FIELDS, "Submit", "name tool parameters_if_declared")
    with testing.connect([slow]) as client, pytest.warns(RuntimeWarning, match="ignores retries in Submit"):
        client.submit("slow", retries=0)
    (tmp_path / "pyproject.toml").write_text(f"{MANIFEST}recycle_calls = 1")
    with pytest.warns(RuntimeWarning, match="ignores the setting recycle_calls"):
        testing.connect([slow], project=tmp_path).close()


def test_an_unknown_setting_is_refused(tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text(f"{MANIFEST}queue_maximum = 1")
    with pytest.raises(errors.Invalid, match="no setting queue_maximum; hint: did you mean queue_max"):
        testing.connect([slow], project=tmp_path)
    reference = (Path(__file__).parents[3] / "docs/reference/settings.md").read_text()
    documented = set(re.findall(r"^\| `pool\.(\w+)", reference, re.MULTILINE))
    assert "slots" in documented
    assert documented <= {*_settings.SUPPORTED, *_settings.UNSUPPORTED}


def test_decimal_settings_do_not_outlive_a_call() -> None:
    def lower_precision() -> int:
        decimal.getcontext().prec -= 1
        return decimal.getcontext().prec

    with decimal.localcontext(prec=10), testing.connect([lower_precision]) as client:
        assert [client.call("lower_precision").value for _ in range(2)] == [9, 9]
