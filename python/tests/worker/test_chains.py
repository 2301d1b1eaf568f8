"""Values that a worker gets with the call of an atomic tool, and chains of such calls."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._values import _codec, _encoding
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import Gate, eventually, wait_until

MODULE = "tests.support.linked_tools"
NUMBERS = itertools.count(1)
STEP: tuple[str, dict[str, Any]] = ("step", {})
RETURNED, OUTDATED = "returned", "outdated"


def do(*steps: list[Any]) -> tuple[str, dict[str, Any]]:
    return "do", {"steps": steps}


class Bench:
    """A worker, and a new session on its node."""

    def __init__(self, node: FakeNode, link: Link) -> None:
        self.bridge, self.link, self.session = node.bridge, link, f"s{next(NUMBERS)}"
        self.bridge.sessions[self.session] = {}

    def store(self, **values: Any) -> None:
        """Change variables on the node."""
        variables = self.bridge.sessions[self.session]
        for name, value in values.items():
            variable = variables.setdefault(name, pb.Variable(id=f"id-{name}", name=name, free_type=True))
            variable.value.CopyFrom(_encoding.encode(value)[0])
            variable.type = _codec.type_name(variable.value)
            variable.version += 1
            self.bridge._record(self.session, variable, "set")

    def values(self, *names: str, **fields: Any) -> wire.SessionValues:
        """These variables as they are now, or the whole session."""
        variables = self.bridge.sessions[self.session]
        values = wire.SessionValues(
            state=self.bridge._session_state(self.session),
            variables=[variable for name, variable in variables.items() if name in names or not names],
            missing=[name for name in names if name not in variables],
            complete=not names,
        )
        for variable in values.variables:
            for field, value in fields.items():
                setattr(variable, field, value)
        return values

    def send(self, calls: list[tuple[str, dict[str, Any]]], fields: list[dict[str, Any]]) -> list[int]:
        self.bridge.requests.clear()
        return self.link.call_many(calls, session=self.session, fields=fields)

    def run(self, call: tuple[str, dict[str, Any]], values: wire.SessionValues | None) -> wire.Result:
        return self.link.result(self.send([call], [{"values": values}])[0])

    def begin(self, *calls: tuple[str, dict[str, Any]], each: Any = None, **common: Any) -> list[int]:
        """Send a chain. `each` has other fields of some links, by their numbers."""
        common = {"values": self.values(), "chain": next(NUMBERS), **common}
        fields = [{**common, "link": n, **(each or {}).get(n, {})} for n in range(1, len(calls) + 1)]
        return self.send(list(calls), fields)

    def chain(self, *calls: tuple[str, dict[str, Any]], **fields: Any) -> list[wire.Result]:
        return [self.link.result(sequence) for sequence in self.begin(*calls, **fields)]

    def outcomes(self, *calls: tuple[str, dict[str, Any]], **fields: Any) -> list[Any]:
        return [outcome(result) for result in self.chain(*calls, **fields)]

    @property
    def requests(self) -> int:
        return self.bridge.calls.total()


def outcome(result: wire.Result) -> Any:
    if result.not_begun or result.outdated:
        assert not result.commit
        return RETURNED if result.not_begun else OUTDATED
    return _encoding.decode(result.value) if result.success else result.error.type


def used(result: wire.Result) -> list[tuple[str, int]]:
    return [(variable.name, variable.version) for variable in result.used]


def commit(result: wire.Result) -> sessions.CommitRequest:
    return sessions.CommitRequest.FromString(result.commit)


def seen(result: wire.Result) -> dict[str, tuple[Any, int]]:
    """What a commit depends on: the id or the chained value, and the version."""
    return {
        each.name: (
            _encoding.decode(each.chained_value) if each.HasField("chained_value") else each.variable_id,
            each.version,
        )
        for each in commit(result).seen
    }


@pytest.fixture(scope="module")
def shared() -> Iterator[tuple[FakeNode, Link]]:
    node = FakeNode()
    try:
        yield node, node.start(MODULE)[0]
    finally:
        node.close()


@pytest.fixture
def bench(shared: tuple[FakeNode, Link]) -> Bench:
    return Bench(*shared)


# --- values ---


def test_workers_say_which_tools_use_values(bench: Bench) -> None:
    hello = bench.link.hello
    assert hello.revision >= 2
    assert {spec.name for spec in hello.tools if not spec.atomic} == {"plain", "relay"}


@pytest.mark.parametrize("name", ["step", "step_async"])
def test_only_used_values_are_named(bench: Bench, name: str) -> None:
    bench.store(count=4, other=1)
    values = bench.values()
    values.variables[1].value.value = b"no JSON"
    result = bench.run((name, {}), values)
    assert (outcome(result), bench.requests, list(result.asked)) == (5, 0, [])
    reads = [("count", 1), ("last", 0)][: 2 if name == "step" else 1]
    assert used(result) == reads
    assert seen(result) == {name: ("id-count" * version, version) for name, version in reads}
    assert (commit(result).state, commit(result).whole) == (values.state, False)


def with_tail(bench: Bench, items: list[int]) -> wire.SessionValues:
    bench.store(chat=list(range(10)))
    values = bench.values("chat")
    values.tails.append(values.variables.pop())
    values.tails[0].value.CopyFrom(_encoding.encode(items)[0])
    return values


def test_the_sent_end_of_a_list_serves_only_reads_that_it_covers(bench: Bench) -> None:
    values = with_tail(bench, [7, 8, 9])
    result = bench.run(do(["last", "chat", 3], ["last", "chat", 2], ["append", "chat", 10]), values)
    assert (outcome(result), bench.requests, dict(result.tails)) == ([[7, 8, 9], [8, 9]], 0, {"chat": 3})
    assert (used(result), seen(result)) == ([("chat", 1)], {"chat": ("id-chat", 1)})
    for read in ("get", "peek"):
        result = bench.run(do(["last", "chat", 1], [read, "chat"]), values)
        assert (outcome(result), dict(result.tails)) == ([[9], list(range(10))], {})


def test_no_read_combines_the_sent_end_of_a_list_with_a_later_version(bench: Bench) -> None:
    values = with_tail(bench, [9])
    bench.store(chat=[1])
    assert outcome(bench.run(do(["last", "chat", 1], ["get", "chat"]), values)) == OUTDATED


def test_all_reads_use_values(bench: Bench) -> None:
    bench.store(a=1, b=2, c=3, d=[1, 2, 3], e=5, f=6)
    steps = do(
        *(["get_many", "a", "b"], ["in", "x"], ["peek", "c"], ["last", "d", 2], ["last", "y", 2]),
        *(["setdefault", "e", 0], ["setdefault", "z", 7], ["del", "f"]),
    )
    result = bench.run(steps, bench.values(*"abcdefxyz"))
    assert (outcome(result), bench.requests) == ([{"a": 1, "b": 2}, False, 3, [2, 3], [], 5, 7], 0)
    assert "".join(name for name, _ in used(result)) == "abxcdyezf"
    assert "".join(seen(result)) == "abxdyezf"


def test_tools_that_raise_name_their_reads(bench: Bench) -> None:
    bench.store(a=1)
    result = bench.run(do(["get", "a"], ["get", "b"], ["raise"]), bench.values("a"))
    assert (outcome(result), result.commit) == ("ValueError", b"")
    assert (used(result), list(result.asked)) == ([("a", 1)], ["b"])


def test_other_names_are_requests(bench: Bench) -> None:
    bench.store(a=1, b=2, c=3)
    result = bench.run(do(["get", "a"], ["get", "b"], ["get", "c"], ["set", "a", 0]), bench.values("a", "c"))
    assert (outcome(result), bench.requests) == ([1, 2, 3], 1)
    assert (used(result), list(result.asked), "".join(seen(result))) == ([("a", 1), ("c", 1)], ["b"], "abc")


def test_calls_without_values_name_what_they_ask_for(bench: Bench) -> None:
    names = [f"v{number}" for number in range(70)]
    result = bench.run(do(*(["in", name] for name in names)), None)
    assert (outcome(result), used(result), list(result.asked)) == ([False] * 70, [], names[:64])


def test_ids_are_not_missing_names(bench: Bench) -> None:
    bench.store(a=1)
    assert outcome(bench.run(do(["get", "id-a"]), bench.values())) == [1]


def test_many_reads_depend_on_the_whole_session(bench: Bench) -> None:
    result = bench.run(do(*(["in", f"v{n}"] for n in range(300)), ["set", "a", 1]), bench.values())
    assert (commit(result).whole, len(result.used), bench.requests) == (True, 256, 1)


@pytest.mark.parametrize("read", ["get", "peek"])
def test_values_of_an_earlier_moment_are_void(bench: Bench, read: str) -> None:
    bench.store(a=1, b=1)
    values = bench.values("a")
    bench.store(a=2, b=2)
    result = bench.run(do([read, "b"], ["get", "a"]), values)
    assert (outcome(result), used(result)) == ([2, 2], [])
    assert outcome(bench.run(do(["get", "a"], ["get", "b"]), values)) == OUTDATED


def test_a_second_peek_asks_the_node(bench: Bench) -> None:
    bench.store(a=1)
    values = bench.values()
    bench.store(a=2)
    assert outcome(bench.run(do(["peek", "a"], ["peek", "a"], ["get", "a"]), values)) == [1, 2, 2]


def test_other_requests_of_the_call_make_values_void(bench: Bench) -> None:
    bench.store(a=1)
    result = bench.run(do(["beside", "__setitem__", "a", 2], ["get", "a"]), bench.values())
    assert (outcome(result), used(result)) == ([None, 2], [])


@pytest.mark.parametrize("way", ["connect", "connect_async"])
def test_clients_of_the_tool_make_values_void(shared: tuple[FakeNode, Link], way: str) -> None:
    bench = Bench(*shared)
    bench.store(a=1)
    result = bench.run(do([way, f"unix:{shared[0].socket}", "a", 2], ["get", "a"]), bench.values())
    assert (outcome(result), used(result)) == ([2], [])


def test_requests_through_a_context_make_values_void(node: FakeNode) -> None:
    bench = Bench(node, node.start(f"{MODULE}.Bridge")[0])
    bench.store(x=1)
    results = [bench.run(("read", {"way": way}), bench.values()) for way in ("", "stub", "context")]
    assert [(outcome(result), used(result)) for result in results] == [(1, [("x", 1)]), (1, []), (2, [])]


def test_slow_tools_ask_for_what_they_read_late(node: FakeNode) -> None:
    bench = Bench(node, node.start(MODULE, VALUES_EXPIRE="1")[0])
    bench.store(a=1)
    values = bench.values()
    bench.store(a=2)
    late = do(["think"], ["get", "a"])
    result = bench.run(late, values)
    assert (outcome(result), used(result), list(result.asked)) == ([2], [], ["a"])

    def links_go_on_after_a_chained_value() -> None:
        links = (STEP, do(["get", "count"], ["think"], ["get", "last"]), late, STEP)
        assert bench.outcomes(*links) == [1, [1, ""], [2], RETURNED]

    # The first reads must be in time.
    eventually(links_go_on_after_a_chained_value)


# --- chains ---


def test_links_see_the_changes_before_them(bench: Bench) -> None:
    bench.store(count=4)
    results = bench.chain(("step", {"text": "a"}), ("step_async", {"text": "b"}), STEP)
    assert ([outcome(result) for result in results], bench.requests) == ([5, 6, 7], 0)
    assert [seen(result) for result in results] == [
        {"count": ("id-count", 1), "last": ("", 0)},
        {"count": (5, 2)},
        {"count": (6, 3), "last": ("b", 2)},
    ]
    assert used(results[2]) == [("count", 3), ("last", 2)]


def test_links_that_read_or_raise_are_checked_and_add_nothing(bench: Bench) -> None:
    raises = do(["get", "count"], ["set", "count", 9], ["raise"])
    results = bench.chain(STEP, do(["get", "count"]), do(["peek", "count"]), raises, do(["get", "x"]), STEP)
    assert [outcome(result) for result in results] == [1, [1], [1], "ValueError", [None], 2]
    for result in results[1:4]:
        assert (seen(result), len(commit(result).changes)) == ({"count": (1, 1)}, 0)
    assert results[4].commit == b""


def test_deletions_and_sums_are_chained(bench: Bench) -> None:
    bench.store(a=1, b=1, c=1)
    bench.store(b=1)
    first = do(["del", "a"], ["del", "b"], ["set", "b", 2.5], ["add", "c", 2], ["add", "d", 4])
    read = do(*(["get", name] for name in "abcd"))
    results = bench.chain(first, read, do(["get", "a"]), do(["set", "a", "new"]), do(["get", "a"]))
    assert seen(results[1]) == {"a": ("", 0), "b": (2.5, 1), "c": (3, 2), "d": (4, 1)}
    assert (seen(results[2]), seen(results[4])) == ({"a": ("", 0)}, {"a": ("new", 1)})


@pytest.mark.parametrize(
    ("before", "is_free", "change"),
    [
        ([1], True, ["append", "a", 2]),
        (1, True, ["set", "a", b"bytes"]),
        ("", True, ["set", "a", "x" * 20_000]),
        (1, True, ["add", "a", 0.5]),
        (0.5, True, ["add", "a", 1]),
        (0.5, True, ["set", "a", 2]),
        (1, True, ["set", "a", 2.0]),
        ("no", True, ["set", "a", True]),
        (1, False, ["set", "a", "text"]),
    ],
    ids=range(9),
)
def test_only_the_node_knows_the_result_of_other_changes(
    bench: Bench, before: Any, is_free: bool, change: list[Any]
) -> None:
    bench.store(a=before)
    values = bench.values(free_type=is_free)
    links = (do(change), STEP, do(["set", "a", before]), ("look", {"name": "a"}), STEP)
    assert bench.outcomes(*links, values=values) == [[], 1, [], OUTDATED, RETURNED]
    assert bench.outcomes(do(["get", "a"], change), STEP, values=values) == [[before], RETURNED]


def test_links_see_only_names_that_they_were_sent(bench: Bench) -> None:
    bench.store(a=1)
    write, read, without = do(["set", "a", 2]), do(["get", "a"]), {"values": bench.values("count")}
    assert bench.outcomes(write, read, STEP, each={2: without}) == [[], [1], RETURNED]
    assert bench.outcomes(write, read, each={1: without}) == [[], OUTDATED]


def test_changes_of_protected_variables_stay_with_their_writer(bench: Bench) -> None:
    bench.store(a=1)
    common = {"values": bench.values(access_control_json="[{}]"), "principal": "ann"}
    write, read = do(["set", "a", 2]), do(["get", "a"])
    assert bench.outcomes(write, write, read, **common) == [[], [], [2]]
    assert bench.outcomes(write, write, read, each={3: {"principal": "bob"}}, **common) == [[], [], OUTDATED]
    assert bench.outcomes(write, ("look", {"name": "a"}), **common) == [[], OUTDATED]


@pytest.mark.parametrize(
    "other", [["get", "b"], ["last", "b", 1], ["names"], ["peek", "count"], ["beside", "__setitem__", "b", 1]]
)
def test_no_request_follows_a_chained_value(bench: Bench, other: list[Any]) -> None:
    values = bench.values("count", "last")
    results = bench.chain(STEP, do(["peek", "count"], other), STEP, values=values)
    assert ([outcome(result) for result in results], bench.requests) == ([1, OUTDATED, RETURNED], 0)
    assert list(results[1].asked) == other[1:2] * (other[0] != "beside")


def test_no_chained_value_follows_a_request(bench: Bench) -> None:
    values = bench.values("count", "last")
    assert bench.outcomes(STEP, do(["get", "b"], ["get", "count"]), values=values) == [1, OUTDATED]


def test_links_that_cannot_continue_the_chain_are_returned(bench: Bench) -> None:
    earlier = bench.values()
    bench.store(a=1)
    for fields in ({"values": earlier}, {"values": None}, {"link": 3}, {"chain": next(NUMBERS)}):
        assert bench.outcomes(STEP, STEP, STEP, each={2: fields, 3: {"link": 4}}) == [1, RETURNED, RETURNED]
    assert bench.outcomes(STEP, STEP, STEP, each={2: {"values": earlier}}) == [1, RETURNED, RETURNED]
    assert bench.outcomes(STEP, ("no_such_tool", {}), STEP) == [1, "ToolNotFound", RETURNED]


def test_old_chains_are_forgotten(bench: Bench) -> None:
    chains = [next(NUMBERS) for _ in range(40)]
    for chain in chains:
        assert bench.outcomes(STEP, chain=chain) == [1]
    second = {1: {"link": 2}}
    assert [bench.outcomes(STEP, chain=chains[n], each=second) for n in (0, -1)] == [[RETURNED], [2]]


@pytest.mark.parametrize(("concurrency", "slots"), [("process", 1), ("thread", 2), ("asyncio", 4)])
def test_links_run_in_order_and_take_no_slot_while_they_wait(
    node: FakeNode, gate: Gate, tmp_path: Path, concurrency: str, slots: int
) -> None:
    settings = {"SNAKEPIT_WORKER_CONCURRENCY": concurrency, "SNAKEPIT_WORKER_SLOTS": str(slots)}
    bench = Bench(node, node.start(MODULE, SNAKEPIT_WORKER_CREDITS="64", **settings)[0])
    link, mixed = bench.link, [STEP, STEP, ("step_async", {}), ("step_async", {})]
    for _ in range(3):
        assert bench.outcomes(*mixed * 8) == list(range(1, 33))
    assert bench.outcomes(*[do()] * 32) == [[]] * 32
    slow = do(["touch", str(tmp_path / "begun")], ["wait", gate.path])
    calls = bench.begin(STEP, slow, STEP, STEP, STEP)
    # The first result is not held back.
    assert link.value(calls[0]) == 1
    wait_until((tmp_path / "begun").exists)
    if slots > 1:
        assert outcome(bench.run(STEP if concurrency == "thread" else mixed[2], bench.values())) == 1
    link.cancel(calls[1], calls[3], unless_begun=True)
    assert outcome(link.result(calls[3])) == RETURNED
    assert calls[2] not in link.results
    gate.open()
    assert [outcome(link.result(call)) for call in calls] == [1, [], 2, RETURNED, RETURNED]


def test_sync_links_stay_on_one_thread(node: FakeNode) -> None:
    # A switch to another thread goes through the connection's loop, which sends each result by itself.
    bench = Bench(node, node.start(MODULE, SNAKEPIT_WORKER_SLOTS="8")[0])
    threads = bench.outcomes(*[do(["thread"])] * 32)
    assert threads == [threads[0]] * 32


@pytest.mark.parametrize("other", ["step", "step_async"])
def test_chains_let_waiting_calls_have_a_slot(node: FakeNode, tmp_path: Path, other: str) -> None:
    bench = Bench(node, node.start(MODULE, SNAKEPIT_WORKER_SLOTS="2", SNAKEPIT_WORKER_CREDITS="64")[0])
    first, last = tmp_path / "first", tmp_path / "last"
    for _ in range(2):
        bench.begin(do(["wait", str(first)]), do(["wait", str(last)]))
    [waiting] = bench.send([(other, {})], [{"values": bench.values()}])
    # This answer shows that the worker has accepted all the calls.
    assert outcome(bench.run(("no_such_tool", {}), None)) == "ToolNotFound"
    first.touch()
    try:
        assert bench.link.value(waiting) == 1
    finally:
        last.touch()
