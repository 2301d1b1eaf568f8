"""Tests of `snakepit.testing`.

Sessions in memory must behave as those of a real node, so both run the same tests.
"""

from __future__ import annotations

import math
import os
import re
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy as np
import pytest

from snakepit import Adapter, CallOptions, LocalCluster, Session, Transaction, errors, testing, tool
from snakepit._client._ops import commits
from tests.support import surfaces, user_tools
from tests.support.real_nodes import local_cluster


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.support.user_tools", workers=1) as cluster:
        yield cluster


@pytest.fixture(params=["memory", "node"])
def client(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "memory":
        with testing.connect(user_tools, principal="ada") as client:
            yield client
    elif not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program")
    else:
        with request.getfixturevalue("node").connect(principal="ada", timeout_s=60) as client:
            yield client


@pytest.fixture
def session(client: Any) -> Session:
    created: Session = client.create_session(f"s-{uuid.uuid4().hex}", metadata={"team": "a"})
    return created


@pytest.mark.parametrize(
    ("kind", "constraints", "value", "expected"),
    [
        ("float", {"min": 0, "max": 1}, 1, 1.0),
        ("float", {}, "Infinity", math.inf),
        ("float", {"max": 1}, 1.5, "value 1.5 is above maximum 1"),
        ("float", {}, True, "must be a number"),
        ("integer", {}, 5.0, 5),
        ("integer", {}, 1.5, "must be a whole number, got 1.5"),
        ("integer", {"min": 3}, 2, "value 2 is below minimum 3"),
        ("string", {"pattern": "^a"}, "abc", "abc"),
        ("string", {"pattern": "^a"}, "bc", "must match pattern: ^a"),
        ("string", {"min_length": 2}, "a", "must be at least 2 characters, got 1"),
        ("string", {"enum": ["a"]}, "b", "must be one of: a"),
        ("string", {}, None, "cannot be nil"),
        ("boolean", {}, "true", True),
        ("boolean", {}, 2, "must be a boolean (true or false)"),
        ("choice", {"choices": ["a", "b"]}, "c", "must be one of: a, b"),
        ("module", {}, 1, "must be a module name"),
        ("map", {}, [1], "must be a map"),
        ("list", {}, [1, {"a": math.nan}], None),
        ("null", {}, 1, "must be null"),
        ("bytes", {}, b"\0", b"\0"),
        ("embedding", {"dimensions": 2}, [1, 2.5], [1.0, 2.5]),
        ("embedding", {"dimensions": 2}, [1], "must have exactly 2 dimensions"),
        ("tensor", {}, [[1, 2], [3, 4]], [[1, 2], [3, 4]]),
        ("tensor", {"shape": [2]}, np.zeros(3), "shape must be [2]"),
        ("colour", {}, 1, "Unknown type: colour"),
    ],
)
def test_types(session: Session, kind: str, constraints: Any, value: Any, expected: Any) -> None:
    if isinstance(expected, str) and not (isinstance(value, str) and expected == value):
        with pytest.raises(errors.Invalid) as caught:
            session.register("x", value, kind, constraints=constraints)
        assert expected in str(caught.value)
        assert "x" not in session
        return
    session.register("x", value, kind, constraints=constraints)
    stored = session["x"]
    if isinstance(stored, np.ndarray):
        stored = stored.tolist()
    assert expected is None or (type(stored), stored) == (type(expected), expected)
    assert session.variable("x").type == kind


def test_mapping(session: Session) -> None:
    session["b"] = 1
    session.v.a = [1]
    session["a"] += [2]
    assert (dict(session.items()), list(session), len(session)) == ({"a": [1, 2], "b": 1}, ["a", "b"], 2)
    assert (session.get("c"), session.get("c", 5), "c" in session, "b" in session) == (None, 5, False, True)
    assert (session.names(), session.names("?"), session.names("a*"), session.names("[a]")) == (
        ["a", "b"],
        ["a", "b"],
        ["a"],
        [],
    )
    del session["b"]
    for missing in (lambda: session["b"], lambda: session.delete("b"), lambda: session.set("b", 1)):
        with pytest.raises(errors.VariableNotFoundError, match="Variable not found: b"):
            missing()


def test_versions(session: Session) -> None:
    registered = session.register("x", 1, metadata={"unit": "m"})
    assert (registered.version, session.put("x", 2), session.set("x", 3, expected_version=2)) == (1, 2, 3)
    with pytest.raises(errors.Conflict):
        session.set("x", 4, expected_version=2)
    assert session.update("x", lambda x: x + 1) == 4
    with pytest.raises(errors.AlreadyExists, match="variable x exists with type integer, not float"):
        session.register("x", 1.5)
    variable = session.variable("x")
    assert (variable.version, variable.metadata, variable.type) == (4, {"unit": "m"}, "integer")
    history = list(session.history("x", limit=3))
    assert [(version.version, version.value, version.who) for version in history] == [
        (4, 4, "ada"),
        (3, 3, "ada"),
        (2, 2, "ada"),
    ]
    restored = session.rollback("x", 1)
    assert (restored.version, restored.value) == (5, 1)
    newest = next(session.history("x"))
    assert (newest.kind, newest.rolled_back_to) == ("rollback", 1)
    assert [version.kind for version in session.history("x", before=3)] == ["value_change", "registered"]


def test_several_variables(session: Session) -> None:
    session.register("a", 1)
    session.register("b", 2, constraints={"max": 5})
    assert session.update({"a": 3, "b": 4}) == {"a": 2, "b": 2}
    with pytest.raises(errors.Invalid, match="above maximum"):
        session.update({"a": 5, "b": 6})
    with pytest.raises(errors.VariableNotFoundError):
        session.update({"a": 5, "c": 6})
    assert session.get_many("a", "b") == {"a": 3, "b": 4}
    versions = session.update({"a": 5, "b": 6, "c": 7}, atomic=False)
    assert (versions, {name: type(error) for name, error in versions.errors.items()}) == (
        {"a": 3},
        {"b": errors.Invalid, "c": errors.VariableNotFoundError},
    )
    with pytest.raises(errors.VariableNotFoundError, match="c"):
        session.get_many("a", "c")


def test_session(client: Any, session: Session) -> None:
    session["x"] = 1
    info = session.info()
    assert (info.id, info.metadata, info.variables, info.updates) == (session.id, {"team": "a"}, 1, 1)
    assert client.create_session(session.id)["x"] == 1
    assert (session.touch(), session.delete_session()) == (True, True)
    assert (session.touch(), session.delete_session()) == (False, False)
    with pytest.raises(errors.SessionNotFoundError, match=f"Session not found: {session.id}"):
        session.get("x")
    with pytest.raises(errors.SessionNotFoundError):
        client.call("write", session, name="x")


def test_tools(client: Any, session: Session) -> None:
    client.call("write", session, name="a")
    client.call("write_async", session, name="b")
    assert list(client.stream("write_stream", session, name="c", options=CallOptions(principal="bob"))) == [1]
    assert [next(session.history(name)).who for name in "abc"] == ["ada", "ada", "bob"]
    cause = next(session.history("b")).cause
    assert (cause.tool, bool(cause.call_id), bool(cause.worker)) == ("write_async", True, True)
    # Arguments are converted to their annotated types.
    assert client.call("nap", s="0").value == 0
    with pytest.raises(errors.ToolError, match="argument s: expected a number, got text") as caught:
        client.call("nap", s="abc")
    assert caught.value.type == "Invalid"
    with pytest.raises(errors.NotFound, match="knap"):
        client.call("knap")
    with client.stream("naps", s=0.0, count=1_000_000) as numbers:
        assert [next(numbers), next(numbers), numbers.number] == [0, 1, 1]


@pytest.mark.parametrize("name", ["pay", "pay_async"])
def test_atomic_tools_lose_no_update(client: Any, session: Session, name: str) -> None:
    with ThreadPoolExecutor(8) as callers:
        left = list(callers.map(lambda _: client.call(name, session, amount=2).value, range(20)))
    assert sorted(left) == list(range(60, 100, 2))
    assert dict(session.items()) == {"bank": 40, "purse": 60}
    newest = next(session.history("bank"))
    assert (newest.who, newest.cause.tool) == ("ada", name)


def test_atomic_tools_write_all_or_nothing(client: Any, session: Session) -> None:
    with pytest.raises(errors.ToolError, match="ValueError: not enough money"):
        client.call("pay", session, amount=101)
    assert dict(session.items()) == {}
    session.register("purse", 9, "integer", constraints={"min": 5})
    with pytest.raises(errors.ToolError) as caught:
        client.call("pay", session, amount=6)
    assert caught.value.type == "Invalid"
    assert re.fullmatch(r"user_tools\.py:\d+: .*value 3 is below minimum 5", caught.value.tool_message)
    assert dict(session.items()) == {"purse": 9}


class Slow(Adapter):
    """Another writer is faster than the first attempts of the tool."""

    attempts = 0

    @tool
    def double(self, session: Transaction, conflicts: int) -> int:
        value = session["x"]
        Slow.attempts += 1
        if Slow.attempts <= conflicts:
            self.session["x"] = value + 1
        session["x"] = 2 * value
        return Slow.attempts


def test_atomic_tools_run_again_after_a_conflict(monkeypatch: pytest.MonkeyPatch) -> None:
    with testing.connect(Slow) as client:
        session = client.create_session("s")
        session["x"] = 1
        assert client.call("double", session, conflicts=2).value == 3
        assert session["x"] == 6
        monkeypatch.setattr(commits, "RUNNING_MAX_S", 0.01)
        with pytest.raises(errors.Conflict, match="variable x has changed"):
            client.call("double", session, conflicts=1_000_000)


@pytest.fixture(params=["sync", "async"])
def local(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "sync":
        with testing.connect(Counter) as client:
            yield client
        return
    loop = surfaces.Loop()
    client = surfaces.Blocking(loop, testing.connect_async(Counter))
    yield client
    client.close()
    loop.close()


class Counter(Adapter):
    """One instance for all calls, which uses things that belong to one thread."""

    instance = "worker"
    ended: list[int] = []  # noqa: RUF012

    def __init__(self) -> None:
        self.calls = 0
        self.thread = threading.get_ident()

    def cleanup(self) -> None:
        self.ended.append(self.calls)

    @tool
    def count(self) -> int:
        self.calls += 1
        self.session["calls"] = self.calls
        return self.calls

    @tool
    def same_thread(self) -> bool:
        return self.thread == threading.get_ident()

    @tool
    def fail(self) -> None:
        raise KeyError("missing")


def test_class_as_adapter(local: Any) -> None:
    Counter.ended.clear()
    session = local.create_session("s")
    assert [local.call("count", session).value for _ in range(2)] == [1, 2]
    assert session.get("calls") == 2
    with pytest.raises(errors.ToolError) as caught:
        local.call("fail")
    assert (caught.value.type, caught.value.tool_message) == ("KeyError", "'missing'")
    assert 'raise KeyError("missing")' in caught.value.traceback
    local.close()
    local.close()
    assert Counter.ended == [2]


def test_calls_run_on_the_thread_of_the_test() -> None:
    with testing.connect(Counter) as client:
        assert client.call("same_thread").value


def test_what_is_missing() -> None:
    with testing.connect([user_tools.nap]) as client:
        session = client.create_session("s")
        for missing in (client.pools, lambda: next(iter(client.log())), lambda: next(session.watch())):
            with pytest.raises(errors.Refused, match=r"snakepit.LocalCluster"):
                missing()
    with pytest.raises(errors.Invalid, match="there is no module no_such_tools"):
        testing.connect("no_such_tools")


@pytest.mark.parametrize("character", ["\n", "\x1b", "\x7f", "\x9b", "\u2028", "\u202e", "\u2069"])
def test_a_principal_has_no_control_characters(session: Session, character: str) -> None:
    with pytest.raises(errors.Invalid, match="control character U"):
        session.with_options(principal=f"ann{character}").put("x", 1)
    assert session.with_options(principal="Zoë ✓").put("x", 1) == 1


def test_filters_select_jobs(session: Session) -> None:
    for name, principal in (("pay-1", "web/ann"), ("pay-2", "webmaster"), ("mail", "web")):
        session.with_options(principal=principal).submit("nap", s=0, job_name=name, delay_s=3600)

    def names(**filters: Any) -> list[str]:
        return sorted(job.name for job in session.jobs(**filters))

    assert names(name="pay-*") == ["pay-1", "pay-2"]
    assert names(user="web") == ["mail", "pay-1"]
    assert names(reason="no such reason") == []
    now, hour = datetime.now(UTC), timedelta(hours=1)
    assert names(since=now - hour, until=now + hour) == ["mail", "pay-1", "pay-2"]
    assert names(since=now + hour) == names(until=now - hour) == []
