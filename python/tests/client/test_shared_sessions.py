"""Several callers share a session: transactions and small changes, with real nodes and in memory."""

from __future__ import annotations

import asyncio
import math
import threading
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

import snakepit.testing
from snakepit import AsyncSession, LocalCluster, Transaction, errors


@pytest.fixture(params=["cluster", "memory"])
def session(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "memory":
        yield snakepit.testing.connect(__name__).create_session("s")
        return
    cluster: LocalCluster = request.getfixturevalue(request.param)
    with snakepit.connect(cluster.endpoints, principal="ada", spread=True) as client:
        yield client.create_session(f"s-{uuid.uuid4()}", ttl_s=600)


@snakepit.tool
def nothing() -> None:
    """An adapter needs a tool."""


def test_variables_take_values_of_all_types(session: Any) -> None:
    for value in (1, 1.5, None, "a", [1], {"a": 1}):
        session["x"] = value
        assert session["x"] == value
    assert session.variable("x").type == "map"
    session.register("y", 1, "integer")
    with pytest.raises(errors.Invalid, match="must be a whole number"):
        session["y"] = 1.5


def test_an_integer_replaces_a_float(session: Any) -> None:
    session["c"] = 0.0
    session["c"] = 5
    assert repr(session["c"]) == "5"
    session.transact(lambda t: t.update({"c": 6}))
    assert repr(session["c"]) == "6"


def test_small_changes(session: Any) -> None:
    assert session.add("n") == 1
    assert session.add("n", 2.5) == 3.5
    assert session.append("chat", {"text": "a"}) == 1
    assert session.extend("chat", ["b", None], expected_length=1) == 3
    with pytest.raises(errors.Conflict):
        session.extend("chat", ["c"], expected_length=1)
    assert session.pop_last("chat") is None
    assert session["chat"] == [{"text": "a"}, "b"]
    session.extend("chat", range(3))
    assert session.last("chat", 3) == [0, 1, 2]
    assert session.last("chat", 9) == session["chat"] == [{"text": "a"}, "b", 0, 1, 2]
    assert session.last("chat", 0) == session.last("missing", 9) == []
    with pytest.raises(errors.Invalid):
        session.last("n", 1)
    session["bytes"] = [b"a", None]
    assert session.last("bytes", 2) == [b"a", None]
    session["chat"] = []
    with pytest.raises(IndexError):
        session.pop_last("chat")
    assert session.setdefault("d", 1) == session.setdefault("d", 2) == 1
    assert session.update("e", lambda n: n + 1, default=5) == 6
    assert session.update("e", lambda n: n + 1, default=5) == 7


def test_a_transaction_writes_all_or_nothing(session: Any) -> None:
    session["a"], session["b"] = 1, 2
    with session.transaction() as t:
        t["a"], t["b"] = t["b"], t["a"]
        t["c"] = 3
        t.append("log", "swapped")
        assert "c" not in session
    assert dict(session.items()) == {"a": 2, "b": 1, "c": 3, "log": ["swapped"]}
    with pytest.raises(ZeroDivisionError), session.transaction() as t:
        t["a"] = 1 // 0

    def change_twice() -> None:
        with session.transaction() as t:
            t["a"] += 1
            session["a"] = 5

    def change_after_reading_all() -> None:
        with session.transaction() as t:
            t["d"] = len(t)
            session["e"] = 1

    for change in (change_twice, change_after_reading_all):
        with pytest.raises(errors.Conflict):
            change()
    with session.transaction() as t:
        assert t.peek("a") == 5
        del t["c"]
        session["a"] = 6
    assert dict(session.items()) == {"a": 6, "b": 1, "e": 1, "log": ["swapped"]}


@pytest.mark.parametrize("session", ["three_nodes", "memory"], indirect=True)
def test_no_caller_loses_an_update(session: Any) -> None:
    def pay(t: Transaction, amount: int) -> int:
        t["purse"] = t.get("purse", 100) - amount
        t.add("bank", amount)
        return int(t["purse"])

    def run() -> None:
        for _ in range(5):
            session.transact(pay, 1)

    threads = [threading.Thread(target=run) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (session["purse"], session["bank"]) == (60, 40)


def test_items_can_be_bytes(session: Any) -> None:
    items = [b"\x00\xff", b"", {"__snakepit_bytes__": "AA=="}]
    session.extend("chat", items)
    assert session["chat"] == session.last("chat", 3) == items
    assert [session.pop_last("chat") for _ in items] == items[::-1]


def test_a_change_that_changes_nothing_returns_the_length(session: Any) -> None:
    session.extend("chat", "abc")
    assert session.extend("chat", []) == session.extend("chat", [], expected_length=3) == 3
    assert session.keep_last("chat", 5) == 3
    assert session.variable("chat").version == 1
    assert session.keep_last("missing", 5) == 0
    assert "missing" not in session


def test_get_many_has_a_default(session: Any) -> None:
    session["state"] = "running"
    assert session.get_many("state", "error", default=None) == {"state": "running", "error": None}
    assert session.get_many("error", include_metadata=True, default=None) == {"error": None}
    with pytest.raises(errors.VariableNotFoundError, match="error") as caught:
        session.get_many("state", "error")
    assert "default" in caught.value.hint


def test_update_notices_a_variable_that_was_created_again(session: Any) -> None:
    def add_one(n: int) -> int:
        if n == 1:
            del session["n"]
            session["n"] = 10
        return n + 1

    session["n"] = 1
    assert session.update("n", add_one) == session["n"] == 11


def test_a_missing_session_is_no_missing_variable(session: Any) -> None:
    session.delete_session()
    for read in (
        lambda t: t.get("x"),
        lambda t: "x" in t,
        lambda t: t.pop("x", 0),
        lambda t: t.setdefault("x"),
    ):
        with pytest.raises(errors.SessionNotFoundError):
            session.transact(read)


CHANGES = {
    "todo": lambda t: t.setdefault("todo", []).append("lost"),
    "map": lambda t: t.get("map")["a"].append("lost"),
    "large": lambda t: t["large"].pop(),
    "list": lambda t: [t["list"].append("lost"), *(t["list"] for _ in range(100))],
}


@pytest.mark.parametrize("name", CHANGES)
def test_a_changed_copy_fails_before_the_commit(session: Any, name: str) -> None:
    session["map"], session["list"], session["large"] = {"a": [1]}, [1], ["x" * 100_000]

    def buy(t: Transaction) -> None:
        t["paid"] = 30
        CHANGES[name](t)

    with pytest.raises(errors.Invalid, match=rf"test_shared_sessions.py:\d+: the value of variable '{name}'"):
        session.transact(buy)
    assert "paid" not in session


def test_written_and_unchanged_copies_commit(session: Any) -> None:
    session["list"], session["chat"], session["read"] = [1], [1], [math.nan]
    with session.transaction() as t:
        t["list"] += [2]
        t["chat"].append("only for the prompt")
        t.append("chat", 2)
        t.setdefault("pairs", [(1, 2)])
        assert len(t["read"]) == 1
    assert session.get_many("list", "chat") == {"list": [1, 2], "chat": [1, 2]}


def test_reads_at_once_hide_no_new_variable(cluster: LocalCluster) -> None:
    """Another caller takes the last seat after the names were read, and before the limit is."""

    async def run() -> None:
        async with cluster.connect_async() as client:
            other = await client.create_session(f"s-{uuid.uuid4()}", ttl_s=600)
            await other.put("limit", 1)
            inner, has_listed = client._sender.transport, asyncio.Event()

            class Transport:
                async def unary(self, method: Any, request: Any, **options: Any) -> Any:
                    if method.name in ("GetVariables", "Commit"):
                        await has_listed.wait()
                        await other.setdefault("seat/other", 1)
                    response = await inner.unary(method, request, **options)
                    has_listed.set()
                    return response

            async def book() -> None:
                async with AsyncSession(Transport(), other.id).transaction() as t:  # type: ignore[arg-type]
                    assert await asyncio.gather(t.names(), t.get("limit")) == [["limit"], 1]
                    t["seat/mine"] = 1

            with pytest.raises(errors.Conflict):
                await book()

    asyncio.run(run())
