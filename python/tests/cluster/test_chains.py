"""Atomic tools on real nodes: values that are sent with calls, and the chains of busy sessions."""

from __future__ import annotations

import contextlib
import json
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import CallOptions, Client, LocalCluster, Session, errors
from tests.cluster import serializable
from tests.support import mcp_node
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import FOREVER_MS, FOREVER_S, WAIT_S, Gate, eventually, wait_until

pytestmark = needs_nodes
ADAPTER = "tests.support.linked_tools"
# The pools by their journals.
POOLS = {"outcome": "default", "off": "off", "full": "full"}
READS = ("GetVariable", "GetVariables", "ListVariables", "ReadList")
CALLERS = 24


class Nodes:
    """A cluster, and a client for each of its nodes."""

    def __init__(self, cluster: LocalCluster, threads: ThreadPoolExecutor) -> None:
        self.cluster, self.threads = cluster, threads
        self.clients = [snakepit.connect([endpoint], timeout_s=WAIT_S) for endpoint in cluster.endpoints]

    def call(
        self, number: int, session: Session, tool: str, arguments: dict[str, Any], **options: Any
    ) -> Any:
        client, chosen = self.clients[number % 3], CallOptions(**{"pool": "default", **options})
        return client.call_with(tool, arguments, session.id, options=chosen)

    def step(self, number: int, session: Session, *steps: list[Any], **options: Any) -> Any:
        """Count, and then take other steps. Returns the results, or the error of the tool."""
        try:
            return self.call(number, session, "step_and", {"steps": steps}, **options).value
        except errors.ToolError as error:
            return error

    def at_once(self, call: Callable[[int], Any], first: int = 0, count: int = 2 * CALLERS) -> list[Any]:
        return list(self.threads.map(call, range(first, first + count)))

    def busy(self, call: Callable[[int], Any], until: Callable[[], bool] = lambda: True) -> list[Any]:
        """Make many calls at once, until some were links. Returns their results by their numbers."""
        links, deadline = self.links(), time.monotonic() + WAIT_S
        results: list[Any] = []
        while self.links() < links + 10 or not until():
            assert time.monotonic() < deadline, "the calls form no chains"
            results += self.at_once(call, len(results))
        return results

    def links(self) -> float:
        return metric(self.cluster, "snakepit_tool_links_total")

    def reads(self) -> float:
        return sum(metric(self.cluster, "snakepit_requests_total", f'call="{name}"') for name in READS)

    def blame(self, session: Session, name: str) -> dict[int, list[tuple[str, int]]]:
        """What the writer of each version has read."""
        command = ("var", "blame", name, "--session", session.id, "--endpoints", self.cluster.endpoints[0])
        return {
            each["version"]: [(read["variable"], read["version"]) for read in each.get("reads") or ()]
            for each in json.loads(mcp_node.snakepit("-o", "json", *command))
        }


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with (
        local_cluster(3, adapter=ADAPTER, workers=1) as cluster,
        ThreadPoolExecutor(CALLERS) as threads,
    ):
        nodes = Nodes(cluster, threads)
        client, pool = nodes.clients[0], {"adapter": ADAPTER, "python": sys.executable, "size": 1}
        threaded = {"concurrency": "thread", "slots": 4, "env": {"VALUES_EXPIRE": "1"}}
        client.put_pool("off", {**pool, **threaded, "journal": "off"})
        client.put_pool("full", {**pool, "journal": "full"})
        wait_until(lambda: [w.state for each in nodes.clients for w in each.workers()] == ["ready"] * 9)
        yield nodes
        for client in nodes.clients:
            client.close()


@pytest.fixture
def client(nodes: Nodes) -> Client:
    return nodes.clients[0]


@pytest.fixture
def session(client: Client) -> Session:
    return client.create_session(f"s-{uuid.uuid4().hex}")


def check_counts(session: Session, results: list[Any]) -> None:
    """Each call that has succeeded has counted once, and no other one."""
    counts = sorted(result[0] for result in results if isinstance(result, list))
    assert counts == list(range(1, session["count"] + 1))


# --- values ---


def test_tools_send_no_request(nodes: Nodes, client: Client, session: Session) -> None:
    large = client.create_session(f"{session.id}-large")
    large.transact(lambda transaction: transaction.update({f"v{n}": "x" * 1000 for n in range(100)}))

    def count_without_requests(session: Session) -> None:
        first, before = session.get("count", 0) + 1, nodes.reads()
        assert [nodes.call(n, session, "step", {}).value for n in range(12)] == list(range(first, first + 12))
        assert nodes.reads() == before

    # Each node first learns what the tool reads. One that lags behind the others sends nothing.
    eventually(lambda: count_without_requests(session))
    eventually(lambda: count_without_requests(large))
    before = nodes.reads()
    assert nodes.call(0, large, "look", {"name": "v7"}).value == "x" * 1000
    assert nodes.reads() == before + 1


def test_weak_consistency_does_not_make_values_old(nodes: Nodes, session: Session) -> None:
    leader = nodes.cluster.leader() - 1
    writer = nodes.clients[leader].session(session.id)
    for client in nodes.clients:
        client.session(session.id).info()
    with snakepit.connect([nodes.cluster.endpoints[leader - 1]], consistency="stale") as follower:
        for number in range(30):
            writer["x"] = number
            assert follower.call("look", session.id, name="x").value == number


def test_slow_work_before_the_reads_causes_no_conflict(
    nodes: Nodes, session: Session, tmp_path: Path
) -> None:
    """The calls run at the same time, and then count one after the other."""
    session["count"] = 0
    gates = [Gate(tmp_path / f"gate-{number}") for number in range(3)]
    calls = []
    for number, gate in enumerate(gates):
        steps = [["touch", f"{gate.path}-begun"], ["think"], ["wait", gate.path], ["step"]]
        calls.append(nodes.threads.submit(nodes.call, number, session, "do", {"steps": steps}, pool="off"))
    try:
        wait_until(lambda: all(Path(f"{gate.path}-begun").exists() for gate in gates))
        for count, (gate, call) in enumerate(zip(gates, calls, strict=True), 1):
            gate.open()
            assert (call.result().value, call.result().attempts) == ([count], 1)
    finally:
        for gate in gates:
            gate.open()


@pytest.mark.parametrize("journal", ["outcome", "full"])
def test_the_log_names_what_was_read(nodes: Nodes, client: Client, session: Session, journal: str) -> None:
    session.transact(lambda transaction: transaction.update({"a": 1, "b": 2, "c": 3, "unused": 4}))
    pool = POOLS[journal]
    for number in range(3):
        nodes.call(number, session, "do", {"steps": [["get_many", "a", "b", "c", "unused"]]}, pool=pool)
    before = nodes.reads()
    steps = [["get", "c"], ["peek", "a"], ["set", "b", 5]]
    nodes.call(0, session, "do", {"steps": steps}, pool=pool)
    with pytest.raises(errors.ToolError):
        nodes.call(0, session, "do", {"steps": [["get", "b"], ["raise"]]}, pool=pool, principal=session.id)
    assert nodes.reads() == before
    assert nodes.blame(session, "b")[2] == [("c", 1), ("a", 1)]

    def reads_of_the_failed_call() -> Any:
        if journal == "full":
            ends = client.log(session=session, events=["CallEnded"], principal=session.id)
            calls = [event.fields for event in ends]
        else:
            records = (
                call for event in client.log(events=["CallsRecorded"]) for call in event.fields["calls"]
            )
            calls = [call for call in records if call["principal"] == session.id]
        assert calls
        return [[(read["name"], read["version"]) for read in call["reads"]] for call in calls]

    assert eventually(reads_of_the_failed_call) == [[("b", 2)]]


def test_protected_values_reach_only_their_readers(nodes: Nodes, session: Session, tmp_path: Path) -> None:
    only_ann = {"principals": ["ann"]}
    ann = session.with_options(principal="ann")
    ann.register("key", "secret", access={"read": only_ann, "write": only_ann})
    file = tmp_path / "runs"
    file.touch()

    def call(number: int) -> Any:
        caller, steps = [
            ("ann", [["get", "key"], ["set", "key", f"secret {number}"]]),
            ("bob", []),
            ("bob", [["get", "key"]]),
            ("bob", []),
            ("bob", []),
        ][number % 5]
        try:
            arguments = {"file": str(file), "steps": steps}
            return nodes.call(number, session, "report", arguments, principal=caller).value
        except errors.ToolError as error:
            return error.type

    def runs(caller: str) -> list[Any]:
        return [run for run in map(json.loads, file.read_text().splitlines()) if run["caller"] == caller]

    results = nodes.busy(call, lambda: all(any(r["link"] > 1 for r in runs(c)) for c in ("ann", "bob")))
    check_counts(session, results)
    assert set(results[2::5]) == {"Denied"}
    assert any('name: "key"' in run["got"] for run in runs("ann"))
    assert any('name: "count"' in run["got"] for run in runs("bob"))
    assert not [run for run in runs("bob") if "secret" in run["got"]]


# --- busy sessions ---


@pytest.mark.parametrize("journal", POOLS)
def test_links_count_once_with_each_journal(nodes: Nodes, session: Session, journal: str) -> None:
    """Some calls raise, and some are repeated with their key."""

    def call(number: int) -> Any:
        if number % 4 == 1:
            return nodes.step(number, session, ["get", "count"], ["raise"], pool=POOLS[journal])
        key = f"key-{number}" if number % 4 == 2 else ""
        result = nodes.step(number, session, pool=POOLS[journal], idempotency_key=key)
        if key:
            assert nodes.step(number + 1, session, pool=POOLS[journal], idempotency_key=key) == result
        return result

    results = nodes.busy(call)
    check_counts(session, results)
    assert [isinstance(result, list) for result in results] == [n % 4 != 1 for n in range(len(results))]
    assert {error.type for error in results[1::4]} == {"ValueError"}
    if journal != "off":
        for version, reads in nodes.blame(session, "count").items():
            assert reads == ([("count", version - 1), ("last", version - 1)] if version > 1 else [])


def test_links_see_values_as_they_are_stored(nodes: Nodes, client: Client, session: Session) -> None:
    session.register("rate", 0.5, "float", constraints={"max": 100})
    session["free"] = 0.5
    changes = [
        *(["set", "rate", value] for value in (2.5, 3, 101.0)),
        *(["set", "free", value] for value in (1.5, 2, "text", True, {"b": 1, "a": [1.0]}, None, 7, 8.0)),
        ["append", "items", 1],
        ["set", "items", [2]],
    ]
    names = ("rate", "free", "items")

    def call(number: int) -> Any:
        change = [changes[number // 2 % len(changes)]] if number % 2 else []
        # The log tells the commits of one entry apart by their principals.
        return nodes.step(
            number, session, *(["get", name] for name in names), *change, principal=f"p{number}"
        )

    results = nodes.busy(call)
    check_counts(session, results)
    refused = [n for n, result in enumerate(results) if not isinstance(result, list)]
    assert refused == list(range(5, len(results), 2 * len(changes)))
    assert {results[number].type for number in refused} == {"Invalid"}
    commits = serializable.commits_of(client.log(session=session))
    stored = {commit.after.get("count", 0): commit.after for commit in commits}
    for count, *seen in (result for result in results if isinstance(result, list)):
        assert repr(seen) == repr([stored[count - 1].get(name) for name in names])


def test_sealed_sessions_have_no_chains(nodes: Nodes, client: Client) -> None:
    session, links = client.create_session("sealed:busy", subject="busy"), nodes.links()
    check_counts(session, nodes.at_once(lambda number: nodes.step(number, session)))
    assert (session["count"], nodes.links()) == (2 * CALLERS, links)


def test_nested_calls_do_not_wait_for_their_callers(nodes: Nodes, session: Session) -> None:
    def call(number: int) -> Any:
        if number % 16 == 7:
            return nodes.call(number, session, "relay", {"pool": "full"}, pool="off").value
        nested = [["call", "off", ["add", "inner", 1]]] if number % 16 == 15 else []
        return nodes.step(number, session, *nested)

    results = nodes.busy(call)
    check_counts(session, results)
    assert session["count"] == len(results)
    assert session["inner"] >= len(results) // 16


@pytest.mark.parametrize("pool", ["default", "off"])
def test_a_slow_link_holds_up_no_others(
    nodes: Nodes, session: Session, gate: Gate, tmp_path: Path, pool: str
) -> None:
    begun = tmp_path / "begun"
    results: list[Any] = []

    def call_until_held() -> None:
        while not begun.exists():
            steps = ["as link", ["touch", str(begun)], ["wait", gate.path]]
            results.append(nodes.step(0, session, steps, pool=pool))

    with ThreadPoolExecutor(1) as thread:
        slow = thread.submit(call_until_held)
        try:
            results.extend(nodes.busy(lambda number: nodes.step(number, session, pool=pool), begun.exists))
            results += nodes.at_once(lambda number: nodes.step(number, session, pool=pool))
            assert not slow.done()
        finally:
            begun.touch()
            gate.open()
        slow.result()
    check_counts(session, results)
    assert session["count"] == len(results)


def test_a_slow_link_holds_up_no_others_after_its_chain_has_waited(gate: Gate, tmp_path: Path) -> None:
    free, has_queued = Gate(tmp_path / "free"), threading.Event()
    pool = {"adapter": ADAPTER, "python": sys.executable, "size": 1, "concurrency": "thread", "slots": 4}
    with local_cluster() as cluster, cluster.connect(timeout_s=FOREVER_S) as client:
        client.put_pool("threads", {**pool, "queue_timeout_ms": FOREVER_MS})
        wait_until(lambda: [worker.state for worker in client.workers()] == ["ready"])
        session = client.create_session("s")

        def call(tool: str, *steps: list[Any]) -> None:
            client.call_with(tool, {"steps": steps}, session.id)

        def keep_busy() -> None:
            while not has_queued.is_set():
                call("step_and")

        with ThreadPoolExecutor(CALLERS) as threads:
            try:
                others = [threads.submit(keep_busy) for _ in range(8)]
                wait_until(lambda: metric(cluster, "snakepit_tool_links_total") > 50)
                others += [threads.submit(call, "do", ["wait", free.path]) for _ in range(4)]
                time.sleep(0.08)
                has_queued.set()
                slow = threads.submit(call, "step_and", ["wait", gate.path])
                others += [threads.submit(call, "step_and") for _ in range(5)]
                # The round of these calls ends while all slots are in use.
                time.sleep(1)
                free.open()
                for other in others:
                    other.result(WAIT_S)
            finally:
                has_queued.set()
                free.open()
                gate.open()
            slow.result()


def test_links_never_see_a_value_that_constraints_refuse(
    nodes: Nodes, session: Session, tmp_path: Path
) -> None:
    session.register("rate", 0.5, "float", constraints={"max": 1})
    file = tmp_path / "runs"

    def call(number: int) -> None:
        steps = [["set", "rate", 4444.0]] if number % 8 == 3 else [["get", "rate"]]
        with contextlib.suppress(errors.ToolError):
            nodes.call(number, session, "report", {"file": str(file), "steps": steps})

    nodes.busy(call)
    assert "4444.0" not in file.read_text()


def test_links_are_replayed_with_what_they_have_read(nodes: Nodes, session: Session) -> None:
    results = nodes.busy(lambda number: nodes.call(number, session, "step", {}, pool="full"))
    calls = [result.call_id for result in results[-6:]]
    replay = ("call", "replay", *calls, "--pool", "full", "--endpoints", nodes.cluster.endpoints[0])
    assert [each["equal"] for each in json.loads(mcp_node.snakepit("-o", "json", *replay))] == [True] * 6


def test_a_tool_that_conflicts_with_itself_stops_getting_values(nodes: Nodes, session: Session) -> None:
    session["count"] = 0
    result = nodes.call(0, session, "write_unseen", {"endpoint": nodes.cluster.endpoints[0]})
    assert 1 < result.attempts <= 9
    assert result.value == session["count"] == result.attempts + 1


def test_calls_outlive_a_pool_that_they_have_not_named(
    nodes: Nodes, client: Client, session: Session
) -> None:
    # Calls with a session prefer the first pool by name.
    client.put_pool("a", {"adapter": ADAPTER, "python": sys.executable, "size": 1})

    def pools() -> set[str]:
        return set(nodes.at_once(lambda number: nodes.call(number, session, "plain", {}, pool="").pool))

    wait_until(lambda: [w.state for each in nodes.clients for w in each.workers()] == ["ready"] * 12)
    wait_until(lambda: "a" in pools())
    client.remove_pool("a")
    wait_until(lambda: "a" not in pools())
