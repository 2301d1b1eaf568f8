"""Atomic tools in a worker: the node gets their changes with the result."""

from __future__ import annotations

from collections.abc import Iterator
from types import ModuleType
from typing import Any

import pytest

import snakepit
from snakepit import AsyncTransaction, Transaction, errors, tool
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._values import _encoding
from snakepit.worker import _host
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import WAIT_S
from tests.worker import atomic_tools

MODULE = "tests.worker.atomic_tools"


@pytest.fixture
def link(node: FakeNode) -> Link:
    link, _ = node.start(MODULE)
    link.value(link.call_many([("set_plainly", {"name": "purse", "value": 5})], session="s1")[0])
    node.bridge.requests.clear()
    return link


def changes(result: wire.Result) -> list[tuple[str, str | None, Any]]:
    """The names, kinds and values of the changes that a result contains."""
    request = sessions.CommitRequest.FromString(result.commit)
    kinds = [(change, change.WhichOneof("change")) for change in request.changes]
    return [(change.name, kind, _encoding.decode(getattr(change, kind or ""))) for change, kind in kinds]


@pytest.mark.parametrize("name", ["pay", "pay_async"])
def test_changes_are_sent_with_the_result(node: FakeNode, link: Link, name: str) -> None:
    call = link.call(name, session="s1", amount=2)
    assert link.value(call) == 3
    result = link.result(call)
    assert changes(result) == [("purse", "set", 3), ("bank", "add", 2)]
    request = sessions.CommitRequest.FromString(result.commit)
    purse = node.bridge.sessions["s1"]["purse"]
    assert request.session_id == "s1"
    assert [(seen.name, seen.variable_id, seen.version) for seen in request.seen] == [("purse", purse.id, 1)]
    assert request.state.variables == 1
    assert all(change.written_at.startswith("atomic_tools.py:") for change in request.changes)
    assert (result.stdout, result.outdated) == ("paid 2\n", False)
    # The worker itself writes nothing.
    assert dict(node.bridge.calls) == {"GetVariables": 1}


def test_tools_that_change_nothing_have_no_commit(link: Link) -> None:
    assert link.result(link.call("read", session="s1")).commit == b""


@pytest.mark.parametrize("name", ["pay", "pay_async"])
def test_after_an_exception_nothing_is_written(link: Link, name: str) -> None:
    call = link.call(name, session="s1", amount=9)
    assert link.error(call).type == "ValueError"
    assert (link.result(call).commit, link.result(call).outdated) == (b"", False)


def test_after_the_deadline_nothing_is_written(link: Link) -> None:
    result = link.result(link.call("change_slowly", session="s1", deadline_ms=200))
    assert (result.deadline_passed, result.commit, result.outdated) == (True, b"", False)


def test_functions_join_the_transaction(link: Link) -> None:
    call = link.call("pay_twice", session="s1", amount=2)
    assert link.value(call) == 1
    assert changes(link.result(call)) == [("purse", "set", 1), ("bank", "add", 4)]


def test_plain_tools_run_atomic_ones_as_transactions(node: FakeNode, link: Link) -> None:
    call = link.call("pay_and_tell", session="s1", amount=2)
    assert link.value(call) == "3 left"
    assert link.result(call).commit == b""
    assert dict(node.bridge.calls) == {"GetVariables": 1, "Commit": 1}


@pytest.mark.parametrize(
    ("name", "what"), [("hide_conflict", "the session"), ("fail_after_conflict", "variable purse")]
)
def test_outdated_calls_are_marked(node: FakeNode, name: str, what: str) -> None:
    link, _ = node.start(f"{MODULE}.Faster")
    link.value(link.call("set_plainly", session="s1", name="purse", value=5))
    result = link.result(link.call(name, session="s1"))
    assert (result.outdated, result.commit, result.success) == (True, b"", False)
    assert (result.error.type, result.error.message) == (
        "Conflict",
        f"{what} has changed since the transaction read it",
    )


def test_changes_after_the_end_are_refused(link: Link) -> None:
    call = link.call("leave_thread", session="s1")
    assert changes(link.result(call)) == [("x", "set", 1)]
    assert link.ask("end_thread") == ["variable y was not changed, because the transaction has ended"]


def test_atomic_tools_need_a_node_that_commits_their_changes(link: Link) -> None:
    call = link.call_many([("change", {})], session="s1", atomic=False)[0]
    error = link.error(call)
    assert (error.type, error.message, error.hint) == (
        "Refused",
        "the tool change did not run, because its node would not commit its changes",
        "call or submit it",
    )
    assert not link.result(call).not_begun
    assert link.ask("ran") == []


@pytest.mark.parametrize(
    ("name", "arguments"), [("read", {}), ("change", {}), ("pay_async", {"amount": 1}), ("read_plainly", {})]
)
def test_calls_without_a_session_name_the_remedy(link: Link, name: str, arguments: dict[str, Any]) -> None:
    error = link.error(link.call(name, **arguments))
    assert (error.type, error.message, error.hint) == (
        "Invalid",
        "this call has no session, so it has no variables",
        "call with a session",
    )
    assert "atomic_tools.py" in error.traceback


@pytest.mark.parametrize(
    ("name", "message", "line"),
    [
        ("wrong_value", "variable x", 'session["x"] = object()'),
        ("wrong_amount", "variable x", 'session.add("x", Fraction(1, 3))'),
    ],
)
def test_values_that_cannot_be_sent_are_errors_of_their_line(
    link: Link, name: str, message: str, line: str
) -> None:
    call = link.call(name, session="s1")
    error = link.error(call)
    assert error.type == "Invalid"
    assert message in error.message
    assert line in error.traceback
    assert link.result(call).commit == b""


def test_results_and_changes_have_a_common_limit() -> None:
    node = FakeNode(message_bytes_max=100_000)
    try:
        link, _ = node.start(MODULE)
        assert link.result(link.call("large", session="s1", size=40_000)).success
        call = link.call("large", session="s1", size=60_000)
        assert link.error(call).type == "Exhausted"
        assert "the result and the changes of the session have" in link.error(call).message
        assert link.result(call).commit == b""
    finally:
        node.close()


@pytest.mark.parametrize("slots", ["1", "2"])
@pytest.mark.parametrize(("adapter", "count"), [("", 8), (".Methods", 3), (".Bridge", 1)])
def test_all_forms_of_tools(node: FakeNode, adapter: str, count: int, slots: str) -> None:
    link, _ = node.start(MODULE + adapter, SNAKEPIT_WORKER_SLOTS=slots)
    specs = {spec.name: spec for spec in link.hello.tools}
    forms = [name for name, spec in specs.items() if "x" in [p.name for p in spec.parameters]]
    assert len(forms) == count
    for name in forms:
        assert specs[name].metadata == {"uses_session": "true", "idempotent": "true"}, name
        assert changes(link.result(link.call(name, session="s1", x=3))) == [("x", "set", 3)], name


def test_other_processes_can_offer_atomic_tools(node: FakeNode) -> None:
    node.token = ""
    with snakepit.serve([atomic_tools.change], f"unix:{node.socket}", name="outside"):
        link = node.links.get(timeout=WAIT_S)
        assert link.hello.tools[0].metadata["idempotent"] == "true"
        assert changes(link.result(link.call("change", session="s1"))) == [("x", "set", 1)]


def test_only_serial_streams_can_be_atomic() -> None:
    @tool
    def count(session: Transaction) -> Iterator[int]:
        yield 1

    @tool(supports_streaming=True)
    async def chat(ctx: AsyncTransaction | None) -> Any: ...

    for function, parameter in ((count, "session"), (chat, "ctx")):
        with pytest.raises(errors.Invalid, match=f"the tool {function.__name__} cannot have a tr") as caught:
            load(function)
        assert (
            caught.value.hint == f"use @durable(serial=True), write `{parameter}: Session`, or return a list"
        )


def test_transactions_have_the_name_of_sessions() -> None:
    @tool
    def move(t: Transaction) -> None: ...

    with pytest.raises(errors.Invalid, match="move has a transaction as its parameter t") as caught:
        load(move)
    assert caught.value.hint == "name the parameter `session`"


def load(function: Any) -> None:
    module = ModuleType("adapter")
    setattr(module, function.__name__, function)
    _host.Host(module, instance=None, slots=1)
