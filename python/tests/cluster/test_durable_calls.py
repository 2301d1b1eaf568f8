"""Tests that the calls of durable tools treat users, keys, ids and limits as ordinary calls do."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import snakepit
from snakepit import CallOptions, Client, LocalCluster, errors
from tests.cluster import durable_tools
from tests.support.mcp_node import snakepit as command
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes
REQUESTS_MAX = 8


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    key = str(tmp_path_factory.mktemp("durable") / "node.key")
    command("cluster", "keygen", key)
    environment = {"SNAKEPIT_NODE__KEY": key, "SNAKEPIT_LIMITS__CONCURRENT_REQUESTS_MAX": str(REQUESTS_MAX)}
    with local_cluster(adapter=durable_tools, workers=2, environment=environment) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(node: LocalCluster) -> Iterator[Client]:
    with node.connect(timeout_s=WAIT_S) as client:
        yield client


def test_a_call_with_a_key_acts_for_its_user(node: LocalCluster, client: Client) -> None:
    address = command("user", "add", "ann", "--endpoints", node.endpoints[0]).strip()
    options = CallOptions(idempotency_key="once")
    with snakepit.connect(address, timeout_s=WAIT_S) as ann:
        for session in (ann.create_session("of-ann"), None):
            results = [ann.call("echo", session, options=options, text="a") for _ in range(2)]
            assert [(it.value, it.recorded) for it in results] == [("a", False), ("a", True)]
    kept = {job.session_id for job in client.jobs() if job.principal.startswith("ann")}
    assert kept == {"of-ann", "jobs:ann"}


def test_a_request_id_joins_only_equal_calls(client: Client) -> None:
    session, options = client.create_session("ids"), CallOptions(request_id="web-1")
    calls = [("echo", "a"), ("echo", "b"), ("shout", "a"), ("echo", "a")]
    results = [client.call(tool, session, options=options, text=text) for tool, text in calls]
    assert [it.value for it in results] == ["a", "b", "A", "a"]
    assert [it.recorded for it in results] == [False, False, False, True]


def test_a_key_outlasts_a_change_of_the_decorator(client: Client) -> None:
    folder = str(Path(__file__).parents[2])
    definition = {"adapter": durable_tools.__name__, "size": 1, "python": sys.executable, "cwd": folder}
    session, probe = client.create_session("charges"), client.create_session("probe")

    def deploy(*, is_durable: bool) -> None:
        def is_deployed() -> bool:
            try:
                return client.call("charge", probe, pool="shop").call_id.startswith("job:") == is_durable
            except errors.SnakepitError:
                return False

        client.put_pool("shop", definition | {"env": {"DURABLE": "yes" if is_durable else ""}})
        wait_until(is_deployed)

    def charge(key: str) -> int:
        return int(
            client.call("charge", session, options=CallOptions(pool="shop", idempotency_key=key)).value
        )

    try:
        deploy(is_durable=False)
        assert charge("first") == 1
        deploy(is_durable=True)
        assert (charge("first"), charge("second")) == (1, 2)
        deploy(is_durable=False)
        assert (charge("first"), charge("second"), session["charges"]) == (1, 2, 2)
    finally:
        client.remove_pool("shop")


def test_waiting_calls_leave_room_for_other_requests(client: Client) -> None:
    texts = [str(number) for number in range(2 * REQUESTS_MAX)]
    client.pause_jobs()
    with ThreadPoolExecutor(len(texts)) as threads:
        calls = []
        try:
            for text in texts:
                calls.append(threads.submit(client.call, "shout", text=text))
                wait_until(lambda: len(list(client.jobs(state="ready", tool="shout"))) == len(calls))
        finally:
            client.resume_jobs()
        assert [call.result().value for call in calls] == texts


def test_a_nested_call_keeps_no_error_that_comes_from_the_end_of_its_job(client: Client, gate: Gate) -> None:
    session = client.create_session("nested")
    job = session.submit("outer", pool="default", gate=gate.path)
    wait_until(lambda: "began" in session)
    assert job.cancel()
    gate.open()
    wait_until(lambda: list(client.log(session=session, events=["CallEnded"])))
    assert "written" not in session
    assert job.retry(force=True).result(WAIT_S) == "done"
