"""The defaults of new pools, and tools that several adapters have."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import snakepit
from snakepit import Client, LocalCluster, errors
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

_TOOLS = """
from dataclasses import dataclass
from snakepit import Session, Transaction, durable, tool, workflow

@dataclass
class Public:
    name: str

@dataclass
class User(Public):
    password_hash: str

@tool
def user() -> Public:
    return User("ann", "x")

@durable
def send() -> str:
    return __name__

@workflow
def order(session: Session) -> str:
    return session.submit("send").result()

@tool
def order_atomically(session: Transaction) -> None:
    session.submit("send", job_name=__name__)

@tool
def resend(session: Session, extra: dict) -> str:
    return session.submit("send", job_name="again", **extra).id
"""
_TEMPLATE = Path(__file__).parents[3] / "node/cli/src/commands/generate/templates/tools.py"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("adapters")
    for name in ("shop", "billing"):
        (folder / f"{name}.py").write_text(_TOOLS)
    for name in ("first", "second"):
        (folder / f"{name}.py").write_text(_TEMPLATE.read_text())
    return folder


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with local_cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with snakepit.connect(cluster.endpoints, timeout_s=WAIT_S) as client:
        yield client
        for pool in client.pools():
            client.remove_pool(pool.name)
        wait_until(lambda: not client.pools())


def add(cluster: LocalCluster, folder: Path, name: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Add a pool whose adapter has its name, unless the options set another."""
    command = [os.environ["SNAKEPIT_BIN"], "pool", "add", name, "--adapter", name, "--size", "1"]
    command += ["--python", sys.executable, "--set", f"cwd={folder}", "--wait", "60s"]
    command += ["--endpoints", cluster.endpoints[0], *options]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_a_new_pool_sends_only_declared_fields(cluster: LocalCluster, client: Client, folder: Path) -> None:
    add(cluster, folder, "shop").check_returncode()
    assert client.call("user").value == {"name": "ann"}


def test_a_secret_in_a_definition_is_refused(client: Client) -> None:
    with pytest.raises(errors.Invalid, match="OPENAI_API_KEY looks like a secret"):
        client.put_pool("shop", {"adapter": "shop", "env": {"OPENAI_API_KEY": "x"}})
    assert client.pools() == []


def test_only_another_adapter_is_refused(cluster: LocalCluster, client: Client, folder: Path) -> None:
    add(cluster, folder, "shop").check_returncode()
    refused = add(cluster, folder, "billing")
    assert refused.returncode == 1
    assert "the pool shop also has the tools order, order_atomically, resend, send, user" in refused.stderr
    assert [pool.name for pool in client.pools()] == ["shop"]
    add(cluster, folder, "more", "--set", "adapter=shop").check_returncode()
    assert client.call("send").value == "shop"


def test_changed_settings_are_checked_too(cluster: LocalCluster, client: Client, folder: Path) -> None:
    add(cluster, folder, "shop").check_returncode()
    add(cluster, folder, "first").check_returncode()
    billing = {"adapter": "billing", "python": sys.executable, "cwd": str(folder), "size": 1}
    for name in ("new", "first"):
        with pytest.raises(errors.Refused, match="also has the tools order"):
            client.put_pool(name, billing)

    command = [os.environ["SNAKEPIT_BIN"], "pool", "set", "first", "adapter=billing"]
    command += ["--endpoints", cluster.endpoints[0]]
    refused = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (refused.returncode, "also has the tools order" in refused.stderr) == (1, True)
    subprocess.run([*command, "--force"], check=True)
    assert client.put_pool("first", billing | {"slots": 1}) == 3, "the code is the same"
    assert client.put_pool("new", billing, force=True) == 1


def test_the_tools_of_a_template_may_overlap(cluster: LocalCluster, client: Client, folder: Path) -> None:
    for name in ("first", "second"):
        add(cluster, folder, name).check_returncode()
    assert client.call("greet", pool="second", name="ada").value


def test_callers_must_choose_but_tools_mean_their_own_pool(
    cluster: LocalCluster, client: Client, folder: Path
) -> None:
    add(cluster, folder, "shop").check_returncode()
    session = client.create_session("s")
    blocker = session.submit("send", delay_s=3600)
    stored = session.submit("send", when_ended=[blocker.name])
    add(cluster, folder, "billing", "--force").check_returncode()

    for request in (client.call, client.submit, session.submit):
        with pytest.raises(errors.Refused, match="the pools billing and shop"):
            request("send")
    for pool in ("shop", "billing"):
        assert client.call("order", session, pool=pool).value == pool
        client.call("order_atomically", session, pool=pool)
        assert session.job(pool).result() == pool

    blocker.cancel()
    assert stored.result() in ("shop", "billing")


def test_an_overlap_changes_no_repeated_request(cluster: LocalCluster, client: Client, folder: Path) -> None:
    add(cluster, folder, "shop").check_returncode()
    session = client.create_session("repeats")

    def send_all() -> list[object]:
        calls = [client.call(tool, session, idempotency_key=tool) for tool in ("user", "send")]
        named = session.submit("send", job_name="named")
        again = client.call("resend", session, pool="shop", extra={})
        return [*(call.recorded for call in calls), named.id, again.value]

    first = send_all()
    add(cluster, folder, "billing", "--force").check_returncode()
    assert send_all() == [True, True, *first[2:]]
    for tool in ("user", "send"):
        with pytest.raises(errors.Refused, match="ambiguous"):
            client.call(tool, session, idempotency_key="new")

    client.call("resend", session, pool="billing", extra={"replace_job": True})
    assert session.job("again").result() == "billing"
    with pytest.raises(errors.SnakepitError, match="colour"):
        client.call("resend", session, pool="billing", extra={"replace_job": True, "colour": 1})
