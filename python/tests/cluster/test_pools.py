"""Tests of pools on a real node: cancelled generators, callers, and long lists."""

from __future__ import annotations

import contextlib
import queue
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

import snakepit
from snakepit import CallOptions, Client, LocalCluster, WorkerInfo, errors, testing
from snakepit._client._ops import pools
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._proto.cluster_v1_pb2 import ListPoolsRequest, ListPoolsResponse, ListWorkersResponse
from snakepit._proto.worker_v1_pb2_grpc import WorkerServiceStub
from snakepit._transport._methods import LIST_POOLS
from tests.cluster import pool_tools
from tests.jobs.nodes import pool_of
from tests.support.fake_node import FakeNode
from tests.support.mcp_node import snakepit as command
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, is_alive, wait_until

pytestmark = needs_nodes

LIMITS = {"SNAKEPIT_LIMITS__METADATA_BYTES_MAX": "5000000"}
# Longer than the smallest default of `cancel_grace_ms`.
TOKEN_S = 0.8


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter=pool_tools, workers=1, environment=LIMITS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(node: LocalCluster) -> Iterator[Client]:
    with snakepit.connect(node.endpoints, principal="web", timeout_s=WAIT_S) as client:
        yield client


@contextlib.contextmanager
def pool(client: Client, name: str, **settings: Any) -> Iterator[CallOptions]:
    """Another pool with the same tools, and the options that select it."""
    folder = str(Path(__file__).parents[2])
    definition = {"adapter": pool_tools.__name__, "size": 1, "python": sys.executable, "cwd": folder}
    client.put_pool(name, definition | settings)
    try:
        wait_until(lambda: [worker.state for worker in workers(client, name)] == ["ready"])
        yield CallOptions(pool=name)
    finally:
        client.remove_pool(name)
        wait_until(lambda: not workers(client, name))


def workers(client: Client, pool: str) -> list[WorkerInfo]:
    return [worker for worker in client.workers() if worker.pool == pool]


def leave_stream(client: Client, name: str, gate: Gate, options: CallOptions) -> int:
    """Close a stream after its first value, and wait until the node knows. Returns the worker's process."""

    def cancelled() -> int:
        listed = client._sender.transport.unary(LIST_POOLS, ListPoolsRequest())
        return sum(pool.calls_taken_back for pool in listed.pools)

    before = cancelled()
    with client.stream(name, options=options, gate=gate.path) as stream:
        pid: int = next(stream)
        # A generator that is still at its first yield would simply be closed.
        wait_until(Path(f"{gate.path}.resumed").exists)
    wait_until(lambda: cancelled() > before)
    return pid


@pytest.mark.parametrize("name", ["tokens", "tokens_async"])
def test_cancelled_generator_ends_at_its_next_yield(client: Client, gate: Gate, name: str) -> None:
    pid = leave_stream(client, name, gate, CallOptions())
    time.sleep(TOKEN_S)
    gate.open()
    assert client.call("pid").value == pid
    wait_until(Path(f"{gate.path}.closed").exists)


@pytest.mark.parametrize("name", ["tokens", "tokens_async"])
def test_cancelled_generator_computes_no_further_value(gate: Gate, name: str) -> None:
    with contextlib.closing(FakeNode()) as fake:
        link, _ = fake.start(pool_tools.__name__)
        stream = link.call(name, gate=gate.path, stream=True)
        assert link.wait(lambda: stream in link.chunks)
        link.cancel(stream)
        link.synchronize()
        gate.open()
        assert link.error(stream).type == "Cancelled"
    assert Path(f"{gate.path}.closed").read_text() == "1"


def test_a_call_behind_a_closed_stream_learns_the_setting(client: Client, gate: Gate) -> None:
    with pool(client, "held", cancel_yield_ms=FOREVER_MS, queue_timeout_ms=50) as options:
        leave_stream(client, "tokens", gate, options)
        with pytest.raises(errors.Exhausted, match="closed stream") as raised:
            client.call("pid", options=CallOptions(pool="held", wait=False))
        gate.open()
    assert "cancel_yield_ms" in raised.value.hint


def test_a_new_pool_serves_the_next_call_through_any_node() -> None:
    with local_cluster(3, workers=0) as cluster, snakepit.connect(cluster.endpoints[0]) as admin:
        for number, endpoint in enumerate(cluster.endpoints):
            with snakepit.connect(endpoint, timeout_s=WAIT_S) as client:
                # Nodes apply changes at intervals, so one that follows another is pending for longest.
                admin.put_pool("idle", pool_of(pool_tools, 1) | {"placement": {"step": str(number)}})
                admin.put_pool(f"new-{number}", pool_of(pool_tools, 1))
                key = {"idempotency_key": "once"} if number == 1 else {}
                assert client.call_with("pid", {}, options=CallOptions(pool=f"new-{number}", **key)).value
                admin.remove_pool(f"new-{number}")


def test_other_slots_serve_meanwhile(client: Client, gate: Gate) -> None:
    with pool(client, "threads", concurrency="thread", slots=2, cancel_yield_ms=FOREVER_MS) as options:
        pid = leave_stream(client, "tokens", gate, options)
        assert client.call("pid", options=options).value == pid
        gate.open()


@pytest.mark.parametrize(
    "settings",
    [
        {"cancel_yield_ms": 50},
        {"cancel_grace_ms": 500},
        {"cancel_yield_ms": 50, "concurrency": "thread", "slots": 2},
    ],
)
def test_generator_without_another_yield_is_killed(
    client: Client, gate: Gate, settings: dict[str, Any]
) -> None:
    with pool(client, "impatient", **settings) as options:
        pid = leave_stream(client, "tokens", gate, options)
        wait_until(lambda: not is_alive(pid))
        assert client.call("pid", options=options).value != pid
        reason = "killed by its node, because a cancelled call did not end; hint: "
        wait_until(lambda: workers(client, "impatient")[0].problem.startswith(reason))


@pytest.mark.parametrize("name", ["who", "who_async", "who_atomic", "who_atomic_async"])
def test_session_names_the_caller(client: Client, name: str) -> None:
    with testing.connect(pool_tools, principal="web") as in_memory:
        for caller in (client, in_memory):
            session = caller.create_session("called")
            assert session.caller == ""
            assert caller.call(name, session).value == "web"
            assert caller.call(name, session.with_options(principal="ann")).value == "ann"


def test_long_patterns_select_the_same_sessions(client: Client) -> None:
    client.create_session("found")
    assert [session.id for session in client.sessions("fo" + "*" * 1_000_000 + "d")] == ["found"]
    assert list(client.sessions("*" + "?" * 1_000_000)) == []


def test_pages_of_sessions_end_at_the_size_of_a_response(client: Client) -> None:
    ids = [f"large/{number:02}" for number in range(17)]
    for session_id in ids:
        client.create_session(session_id, metadata={"note": "n" * 4_000_000})
    assert [session.id for session in client.sessions("large/*")] == ids


def test_tools_of_large_offers_come_on_further_pages(node: LocalCluster, client: Client) -> None:
    own = [known.name for known in client.tools()]
    hello = wire.Hello(protocol=1, offer="large", worker_id="process", slots=1)
    for name in ("a1", "a2"):
        # The listing has this text twice, because the node adds a schema.
        hello.tools.add(name=name).parameters.add(name="x", description="d" * 17_000_000)
    outgoing: queue.SimpleQueue[wire.FromWorker | None] = queue.SimpleQueue()
    outgoing.put(wire.FromWorker(hello=hello))
    with grpc.insecure_channel(node.endpoints[0], options=(("grpc.enable_http_proxy", 0),)) as channel:
        incoming = WorkerServiceStub(channel).Connect(iter(outgoing.get, None))
        assert next(incoming).HasField("welcome")
        assert [known.name for known in client.tools()] == ["a1", "a2", *own]
        rows = command("tool", "ls", "--endpoints", node.endpoints[0]).splitlines()[1:]
        assert [row.partition("(")[0] for row in rows] == ["a1", "a2", *own]
        outgoing.put(None)


def test_shortened_lists_have_a_warning() -> None:
    with pytest.warns(UserWarning, match="2 pools did not fit"):
        assert pools.list_pools().read(ListPoolsResponse(left_out=2)) == []
    with pytest.warns(UserWarning, match="3 workers did not fit"):
        assert pools.workers().read(ListWorkersResponse(left_out=3)) == []
