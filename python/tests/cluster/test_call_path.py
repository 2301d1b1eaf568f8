"""Tests of what a call gives its tool, its caller and the log, with real nodes. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import CallOptions, Client, LocalCluster, Session, errors
from tests.support import mcp_node, surfaces
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes
ADAPTER = "tests.cluster.path_tools"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """One node that can have users. Its only pool is `default`."""
    key = str(tmp_path_factory.mktemp("key") / "node.key")
    mcp_node.snakepit("cluster", "keygen", key)
    with local_cluster(adapter=ADAPTER, workers=2, environment={"SNAKEPIT_NODE__KEY": key}) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(node: LocalCluster) -> Iterator[Client]:
    with node.connect(timeout_s=WAIT_S) as client:
        yield client


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    """Three nodes with the pools `default` and `full`."""
    with local_cluster(3, adapter=ADAPTER, workers=1, quick_elections=True) as cluster:
        with cluster.connect() as client:
            client.put_pool("full", definition(journal="full"))
        yield cluster


@pytest.fixture
def each(nodes: LocalCluster) -> Iterator[list[Client]]:
    """A client for each node, when all workers are free."""
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(nodes.connect())
        wait_until(lambda: sum(worker.state == "ready" for worker in client.workers()) == 6)
        yield [stack.enter_context(snakepit.connect(node, timeout_s=WAIT_S)) for node in nodes.endpoints]


@pytest.fixture
def background() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as executor:
        yield executor


def definition(**settings: Any) -> dict[str, Any]:
    return {"adapter": ADAPTER, "python": sys.executable, "size": 1, **settings}


@contextlib.contextmanager
def pool(client: Client, name: str, **settings: Any) -> Iterator[None]:
    def exists() -> bool:
        return any(worker.pool == name for worker in client.workers())

    client.put_pool(name, definition(**settings))
    try:
        wait_until(exists)
        yield
    finally:
        client.remove_pool(name)
        wait_until(lambda: not exists())


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def new_session(client: Client) -> Session:
    return client.create_session(f"s-{uuid.uuid4().hex}")


def command(cluster: LocalCluster, *arguments: str) -> str:
    return mcp_node.snakepit(*arguments, "--endpoints", cluster.endpoints[0])


def ends(client: Client, **query: Any) -> list[dict[str, Any]]:
    """The records and the ends of calls in the log."""
    events = client.log(events=["CallsRecorded", "CallEnded"], **query)
    return [call for event in events for call in event.change.get("calls", [event.change])]


def end_of(client: Client, call_id: str) -> dict[str, Any]:
    wait_until(lambda: ends(client, call_id=call_id))
    return next(call for call in ends(client, call_id=call_id) if call["call_id"] == call_id)


def test_repeated_key_with_options_that_are_arguments(client: Client) -> None:
    named: dict[str, Any] = {"text": "a", "metadata": {"page": 1}, "idempotency_key": "options"}
    first = client.call("index", **named)
    assert first.value == ["a", {"page": 1}, 7, "", ""]
    # A key that is in the log gets its response, even if a keyword clashes.
    assert client.call("index", timeout_s=60, **named).call_id == first.call_id
    earlier = client.call_with("index", {"text": "a"}, idempotency_key="earlier", metadata={"a": "b"})
    assert (
        client.call("index", text="a", idempotency_key="earlier", metadata={"a": "b"}).call_id
        == earlier.call_id
    )


def test_unknown_pool_is_an_error(client: Client) -> None:
    with pytest.raises(errors.NotFound, match="no pool named db"):
        client.call("anything", pool="db")


def test_declared_options_while_a_pool_starts_and_in_the_log(
    node: LocalCluster, client: Client, gate: Gate, background: ThreadPoolExecutor
) -> None:
    named: dict[str, Any] = {"request_id": "r", "idempotency_key": "k"}
    with pool(client, "slow", journal="full", env={"IMPORT_GATE": gate.path}):
        call = background.submit(client.call, "label", text="a", pool="slow", **named)
        clash = background.submit(client.call, "index", text="a", pool="slow")
        with pytest.raises(errors.SnakepitError, match="still starting"):
            client.call("index", text="a", pool="slow", timeout_s=1)
        gate.open()
        first = call.result()
        assert first.value == ["a", "r"]
        with pytest.raises(errors.Invalid, match="pool is both an option and a parameter"):
            clash.result()
        assert client.call("label", text="a", pool="slow", **named).recorded
        with pytest.raises(errors.Invalid, match="other arguments"):
            client.call("label", text="b", pool="slow", **named)
        replay = json.loads(command(node, "call", "replay", first.call_id, "-o", "json"))
        assert replay["equal"]
    # The answer outlives its tool.
    assert client.call("label", text="a", pool="slow", **named).recorded


@pytest.mark.parametrize("surface", ["sync", "async"])
def test_call_that_does_not_wait(
    node: LocalCluster, client: Client, tmp_path: Path, background: ThreadPoolExecutor, surface: str
) -> None:
    impatient = CallOptions(pool="small", wait=False, timeout_s=600)
    with pool(client, "small", queue_max=0):
        held = background.submit(client.call, "hold", pool="small", at=str(tmp_path))
        wait_until((tmp_path / "begun-1").exists)
        for caller in surfaces.connect(surface, node.endpoints):
            with pytest.raises(errors.Exhausted, match="queue of pool small is full"):
                caller.call("anything", options=impatient)
            with pytest.raises(errors.Exhausted, match="queue of pool small is full"):
                list(caller.stream("index_parts", options=impatient))
        (tmp_path / "go-1").touch()
        assert held.result().value == 1


def test_long_principals_are_recorded(node: LocalCluster, client: Client) -> None:
    line = command(node, "user", "add", "long").strip()
    with snakepit.connect(line, timeout_s=WAIT_S) as user:
        names = ["p" * 256, "short", "p" * 255 + "q", "é" * 128]
        calls = [user.call_with("anything", {}, principal=name).call_id for name in names]
    recorded = [end_of(client, call_id)["principal"] for call_id in calls]
    assert recorded[1] == "long/short"
    assert len(set(recorded)) == len(names)
    assert all(name.startswith("long/") and len(name.encode()) <= 256 for name in recorded)


@pytest.mark.parametrize(
    "change", [["rm"], ["set", "--sessions", "other/*"], ["set", "--role", "auditor"]], ids=" ".join
)
def test_call_with_a_key_ends_with_the_access_of_its_user(
    node: LocalCluster, client: Client, tmp_path: Path, background: ThreadPoolExecutor, change: list[str]
) -> None:
    name, session = f"u{uuid.uuid4().hex}", new_session(client)
    with snakepit.connect(command(node, "user", "add", name).strip(), timeout_s=600) as user:
        call = background.submit(user.call, "keep_writing", session.id, idempotency_key="k", at=str(tmp_path))
        wait_until(lambda: session.get("writes"))
        command(node, "user", change[0], name, *change[1:])
        assert isinstance(call.exception(), errors.Denied)
    wait_until((tmp_path / "ended").exists)
    wait_until(lambda: ends(client, session=session))
    assert [end["outcome"] for end in ends(client, session=session)] == ["cancelled"]


def test_cancelled_call_is_in_the_log_of_its_session(node: LocalCluster, client: Client) -> None:
    session = new_session(client)
    with client.stream("stay_busy", session) as stream:
        assert next(stream) == "busy"
    wait_until(lambda: ends(client, session=session))
    assert "cancelled" in command(node, "log", "replay", "--session", session.id)

    def warnings() -> list[str]:
        lines = (node.dir / "node-1/log").read_text().splitlines()
        return [line for line in lines if "a cancelled call tried to use its session" in line]

    wait_until(lambda: any(stream.call_id in line and "stay_busy" in line for line in warnings()))
    assert session["busy"] is True


def test_slow_atomic_tool_runs_again(client: Client, tmp_path: Path, background: ThreadPoolExecutor) -> None:
    session = new_session(client)
    session["number"] = 0
    call = background.submit(client.call, "slow_increment", session, seconds=5, at=str(tmp_path))
    wait_until((tmp_path / "begun-1").exists)
    session["number"] = 10
    (tmp_path / "go-1").touch()
    (tmp_path / "go-2").touch()
    assert (call.result().attempts, session["number"]) == (2, 11)


def test_a_caller_can_forbid_a_second_run(
    client: Client, tmp_path: Path, background: ThreadPoolExecutor
) -> None:
    with pool(client, "once"):
        call = background.submit(client.call, "hold_again", pool="once", idempotent=False, at=str(tmp_path))
        wait_until((tmp_path / "begun-1").exists)
        (tmp_path / "go-2").touch()
        client.control_workers("kill", pool="once")
        with pytest.raises(errors.Unknown):
            call.result(WAIT_S)
    assert not (tmp_path / "begun-2").exists()


@pytest.mark.parametrize("tool", ["pay", "hold_again"])
def test_one_key_has_one_answer_although_a_node_stood_still(
    nodes: LocalCluster, each: list[Client], tmp_path: Path, background: ThreadPoolExecutor, tool: str
) -> None:
    leader = nodes.leader() - 1
    follower = (leader + 1) % 3
    session = new_session(each[leader])
    session["purse"] = 100

    def call(node: int) -> Any:
        options = CallOptions(pool="default", idempotency_key=session.id)
        result = each[node].call(tool, session.id if tool == "pay" else "", options=options, at=str(tmp_path))
        return result.value

    # Find a session whose calls run on the node that will stand still.
    while each[follower].call("anything", session, pool="default").node_id != follower + 1:
        session = new_session(each[leader])
        session["purse"] = 100
    first = background.submit(call, follower)
    wait_until((tmp_path / "begun-1").exists)
    with frozen(nodes.pids[follower]):
        second = background.submit(call, leader)
        wait_until((tmp_path / "begun-2").exists)
    (tmp_path / "go-1").touch()
    if tool == "pay":
        # The second run sees the payment of the first one.
        wait_until(lambda: session["purse"] == 0)
    (tmp_path / "go-2").touch()
    answers = [first.result(), second.result(), call(leader)]
    assert answers == ["paid" if tool == "pay" else 2] * 3
    for start in each[leader].log(events=["CallStarted"], tool=tool):
        assert end_of(each[leader], start.change["call_id"])


@pytest.mark.parametrize("name", ["default", "full"])
def test_log_has_worker_and_duration_of_streams(each: list[Client], tmp_path: Path, name: str) -> None:
    (tmp_path / "go-1").touch()
    workers = {worker.id for client in each for worker in client.workers() if worker.pool == name}
    session = new_session(each[0])
    # The session prefers one worker, so some of these streams come through another node.
    for client in each:
        stream = client.stream("answer", session.id, pool=name, at=str(tmp_path))
        assert list(stream) == ["once", "upon", "a time"]
        end = end_of(client, stream.call_id)
        assert (end["worker"] in workers, end["node"] in "123", int(end["duration_us"]) > 0) == (True,) * 3
        first = next(iter(client.log(call_id=stream.call_id))).change
        assert first.get("calls", [first])[-1]["tool_version"] == "2.1"
        assert (end["tool_version"], len(end["code"])) == ("2.1", 12)


@pytest.mark.parametrize("samples", [False, True])
def test_resumed_stream_continues_exactly_or_fails(each: list[Client], tmp_path: Path, samples: bool) -> None:
    stream = each[0].stream("answer", pool="full", at=str(tmp_path), samples=samples)
    assert [next(stream), next(stream)][1] == "upon"
    [worker] = [worker for worker in each[0].workers() if worker.state == "busy"]
    each[0].control_workers("kill", worker_id=worker.id)
    if samples:
        with pytest.raises(errors.Lost, match=r"lost before chunk 2; .* yielded other chunks"):
            next(stream)
    else:
        assert list(stream) == ["a time"]


def test_stream_waits_for_a_node_that_reports_late(
    nodes: LocalCluster, each: list[Client], background: ThreadPoolExecutor
) -> None:
    leader = nodes.leader() - 1
    follower = (leader + 1) % 3

    def is_listed() -> bool:
        return any(tool.name == "rare" for tool in each[leader].tools())

    @snakepit.tool
    def rare() -> Iterator[int]:
        yield 1

    with snakepit.serve([rare], nodes.endpoints[follower], name="rare"):
        wait_until(is_listed)
        with frozen(nodes.pids[follower]):
            wait_until(lambda: not is_listed())
            values = background.submit(list, each[leader].stream("rare"))
            with contextlib.suppress(TimeoutError):
                values.exception(0.3)
        assert values.result() == [1]


def test_log_records_a_lost_call_that_nobody_repeats(
    nodes: LocalCluster, each: list[Client], tmp_path: Path, background: ThreadPoolExecutor
) -> None:
    leader = nodes.leader() - 1
    follower = (leader + 1) % 3
    sessions = [new_session(each[leader]) for _ in range(2)]
    running = background.submit(each[leader].call, "hold", sessions[0], pool="full", at=str(tmp_path))
    wait_until((tmp_path / "begun-1").exists)
    # The worker of this call must stay.
    [busy] = [worker for client in each for worker in client.workers() if worker.state == "busy"]
    if busy.node_id == follower + 1:
        follower = (leader + 2) % 3
    lost = background.submit(each[follower].call, "hold", sessions[1].id, pool="full", at=str(tmp_path))
    wait_until((tmp_path / "begun-2").exists)
    nodes.kill(follower + 1)
    assert isinstance(lost.exception(), errors.SnakepitError)
    wait_until(lambda: ends(each[leader], session=sessions[1]))
    (tmp_path / "go-1").touch()
    assert running.result().value == 1
    nodes.start(follower + 1)
    outcomes = [[end["outcome"] for end in ends(each[leader], session=session)] for session in sessions]
    assert outcomes == [["ok"], ["lost"]]


def test_node_records_its_lost_calls_when_it_is_back(
    nodes: LocalCluster, each: list[Client], tmp_path: Path, background: ThreadPoolExecutor
) -> None:
    leader = nodes.leader()
    session = new_session(each[leader - 1])
    with snakepit.connect(nodes.endpoints[leader - 1], timeout_s=WAIT_S) as caller:
        background.submit(
            caller.call, "hold", session.id, pool="default", idempotency_key="k", at=str(tmp_path)
        )
        wait_until((tmp_path / "begun-1").exists)
    nodes.kill(leader)
    nodes.start(leader)
    with nodes.connect(timeout_s=WAIT_S) as client:
        wait_until(lambda: ends(client, session=session.id))
        assert [end["outcome"] for end in ends(client, session=session.id)] == ["lost"]
