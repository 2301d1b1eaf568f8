"""Tests of the client and its sessions with the fake bridge."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC
from pathlib import Path
from typing import Any

import grpc
import pytest

import snakepit
from snakepit import CallOptions, errors
from snakepit.demo import __main__ as demo
from snakepit.demo import _search, digits
from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S, growing_limits


@pytest.fixture
def client(node: FakeNode) -> Iterator[snakepit.Client]:
    with snakepit.connect(f"unix:{node.socket}", principal="ada", timeout_s=WAIT_S) as client:
        yield client


@pytest.fixture
def session(client: snakepit.Client) -> snakepit.Session:
    return client.create_session("s2", ttl_s=60)


def test_variables(session: snakepit.Session) -> None:
    registered = session.register("x", 1.5, constraints={"min": 0}, metadata={"unit": "m"})
    assert (registered.id, registered.version) == ("var_x_1", 1)
    assert session.get("x") == 1.5
    assert session.set("x", 2.5) == 2
    variable = session.variable("x")
    assert (variable.name, variable.type, variable.value, variable.version) == ("x", "float", 2.5, 2)
    assert (variable.constraints, variable.metadata["unit"]) == ({"min": 0}, "m")
    assert variable.updated_at.tzinfo is UTC
    with pytest.raises(errors.AlreadyExists):
        session.register("x", "text")
    session.delete("x")
    with pytest.raises(snakepit.VariableNotFoundError):
        session["x"]
    assert (session.get("x"), session.get("x", 7)) == (None, 7)


def test_compare_and_set(session: snakepit.Session) -> None:
    session.register("n", 1)
    assert session.set("n", 2, expected_version=1) == 2
    with pytest.raises(errors.Conflict) as caught:
        session.set("n", 3, expected_version=1)
    assert not caught.value.maybe_done
    assert session.change("n", lambda n: n + 10) == 12
    values: list[int] = []

    def race(n: int) -> int:
        if not values:
            session.set("n", 100)
        values.append(n)
        return n + 1

    assert session.change("n", race) == 101
    assert values == [12, 100]


def test_batches(session: snakepit.Session) -> None:
    session.register("a", 1)
    session.register("b", b"\0")
    assert session.update({"a": 2, "b": b"\1"}) == {"a": 2, "b": 2}
    assert session.get_many("a", "b") == {"a": 2, "b": b"\1"}
    with pytest.raises(errors.Conflict):
        session.update({"a": 3, "b": b"\2"}, expected_versions={"a": 1})
    with pytest.raises(snakepit.VariableNotFoundError):
        session.update({"a": 3, "c": 1})
    with pytest.raises(snakepit.VariableNotFoundError, match="c, d"):
        session.get_many("a", "c", "d")
    assert session["a"] == 2


def test_mapping_interface(session: snakepit.Session) -> None:
    for name in ("one", "two", "three"):
        session[name] = name
    session["one"] = "1"
    assert list(session) == ["one", "three", "two"]
    assert len(session) == 3
    assert [variable.value for variable in session.list_variables("t*")] == ["three", "two"]
    del session["two"]
    assert "two" not in session
    assert "one" in session
    assert session["one"] == "1"
    everything = {"one": "1", "three": "three"}
    assert dict(session) == dict(session.items()) == {**session} == everything
    assert (len(session.keys()), session.keys() & {"one"}) == (2, {"one"})
    assert list(session.values()) == ["1", "three"]
    del session["one"], session["three"]
    assert (len(session), list(session), dict(session)) == (0, [], {})


def test_session_methods(client: snakepit.Client, session: snakepit.Session) -> None:
    assert session.info().id == "s2"
    assert session.touch()
    assert session.delete_session()
    assert not session.touch()
    with pytest.raises(errors.SessionNotFoundError):
        session.get("x")
    with pytest.raises(errors.Invalid):
        client.session("").get("x")


def _ok(session_id: str, **arguments: Any) -> dict[str, Any]:
    return {"of": session_id, **arguments}


def test_calls(node: FakeNode, client: snakepit.Client) -> None:
    node.bridge.tools["ok"] = _ok
    result = client.call("ok", "s1", n=5)
    assert result.value == {"of": "s1", "n": 5}
    assert (result.node_id, result.worker_id, result.call_id, result.execution_time_ms) == (3, "w", "c", 12)
    assert node.bridge.metadata[-1][1]["x-snakepit-principal"] == "ada"
    assert client.call_with("ok", {"n": 1, "options": 2}).value["n"] == 1
    assert client.ping("hello") == "hello"


def test_tool_exception(node: FakeNode, client: snakepit.Client) -> None:
    def bad(_: str) -> None:
        error: Any = ValueError("bad")
        error.hint = "take a good one"
        raise error

    node.bridge.tools["bad"] = bad
    with pytest.raises(snakepit.ToolError, match="ValueError: bad") as caught:
        client.call("bad")
    assert caught.value.hint == "take a good one"


def test_streams(client: snakepit.Client) -> None:
    assert list(client.stream("count")) == [0, 1, 2]
    values: list[int] = []
    with pytest.raises(errors.Unavailable) as caught:
        values.extend(client.stream("breaks"))
    assert caught.value.maybe_done
    assert values == [0, 1, 2]
    with pytest.raises(snakepit.ToolError, match="ValueError: half way"):
        list(client.stream("raises"))
    with pytest.raises(errors.Invalid, match="idempotency key"):
        list(client.stream("count", options=CallOptions(idempotency_key="k")))


def test_retry_keeps_the_request_id(node: FakeNode, session: snakepit.Session) -> None:
    session.register("x", 1)
    node.bridge.metadata.clear()
    node.bridge.fail_next = [
        (grpc.StatusCode.UNAVAILABLE, "no leader"),
        (grpc.StatusCode.UNKNOWN, "lost after proposing"),
    ]
    assert session.set("x", 2) == 2
    ids = {metadata["x-snakepit-request-id"] for _, metadata in node.bridge.metadata}
    assert len(node.bridge.metadata) == 3
    assert len(ids) == 1


def test_tool_call_is_not_retried_if_it_may_have_run(node: FakeNode, client: snakepit.Client) -> None:
    node.bridge.tools["ok"] = _ok
    node.bridge.fail_next = [(grpc.StatusCode.UNKNOWN, "the worker died")]
    with pytest.raises(errors.Unknown, match="the worker died"):
        client.call("ok", n=1)
    assert not node.bridge.fail_next
    node.bridge.fail_next = [(grpc.StatusCode.UNAVAILABLE, "draining", {"done": "no"})]
    assert client.call("ok", options=CallOptions(request_id="r1"), n=1).value["n"] == 1
    assert [metadata["x-snakepit-request-id"] for _, metadata in node.bridge.metadata[-2:]] == ["r1", "r1"]


def test_dead_node_is_skipped(node: FakeNode) -> None:
    dead_node = f"unix:{node.socket}.dead"
    with snakepit.connect([dead_node, f"unix:{node.socket}"], timeout_s=WAIT_S) as client:
        assert client.ping("1") == "1"
    for limit_s in growing_limits(0.1):
        with (
            snakepit.connect(dead_node, timeout_s=limit_s) as client,
            pytest.raises(errors.SnakepitError) as caught,
        ):
            client.ping()
        # The error is Unknown if the limit passes before the last attempt has begun to connect.
        if caught.type is not errors.Unknown:
            break
    assert caught.type is errors.Unavailable
    assert not caught.value.maybe_done


def test_endpoints_come_from_the_environment(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(errors.Invalid, match="no endpoints"):
        snakepit.connect([])
    monkeypatch.setenv("SNAKEPIT_ENDPOINTS", f"unix:{node.socket}, ")
    with snakepit.connect() as client:
        assert client.ping("x") == "x"
    with pytest.raises(errors.Invalid, match="closed"):
        client.ping("x")


@pytest.fixture
def digits_node(node: FakeNode) -> Iterator[FakeNode]:
    """A fake node that runs the digits tool itself."""
    # The tool runs while the fake's lock is held, so its requests go to another fake with the same data.
    inner = FakeNode()
    inner.bridge.sessions = node.bridge.sessions
    client = snakepit.connect(f"unix:{inner.socket}")

    node.bridge.tools["train_and_score"] = lambda session_id, trial: digits.train_and_score(
        client.session(session_id), trial
    )
    yield node
    client.close()
    inner.close()


def test_digits_search(
    digits_node: FakeNode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    events = tmp_path / "events.jsonl"
    arguments = [
        "demo",
        "--endpoints",
        f"unix:{digits_node.socket}",
        "--events",
        str(events),
        "--trials",
        "3",
    ]
    monkeypatch.setattr("sys.argv", arguments)
    digits_node.bridge.fail_next = [(grpc.StatusCode.RESOURCE_EXHAUSTED, "queue full")]
    assert demo.main() == 0
    records = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [record["trial"] for record in records] == [1, 2, 3]
    assert list(records[0]) == ["trial", "session", "params", "score", "node", "worker", "ms", "at_ms"]
    best = max(records, key=lambda record: record["score"])
    assert best["score"] > 0.8
    event_records = [json.loads(line) for line in events.read_text().splitlines()]
    summary = event_records[-1]
    assert (summary["event"], summary["trials"], summary["failures"]) == ("summary", 3, 1)
    assert (summary["best_score"], summary["best_trial"]) == (best["score"], best["trial"])
    assert summary["largest_gap_ms"] == max(record.get("gap_ms", 0) for record in event_records)
    assert {record["event"] for record in event_records} == {"step", "failure", "summary"}


def test_repeated_trial_has_the_same_score(digits_node: FakeNode) -> None:
    with snakepit.connect(f"unix:{digits_node.socket}") as client:
        session = _search.prepare(client, _search.Steps(lambda _: None), "twice")
        first = client.call("train_and_score", session, trial=1).value
        second_result = client.call("train_and_score", session, trial=1).value
        assert first == second_result
        assert first["best"]
        assert not client.call("train_and_score", session, trial=2).value["best"]
        assert session.variable("best_trial").version == 2
