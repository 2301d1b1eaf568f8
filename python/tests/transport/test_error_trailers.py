"""Tests that the trailers of an error decide, whatever its text says. Without them, the text does."""

from __future__ import annotations

from collections.abc import Iterator

import grpc
import pytest

import snakepit
from snakepit import errors
from snakepit._transport import _status
from snakepit.integrations import _parts
from tests.support.fake_bridge import FakeBridge
from tests.support.fake_node import FakeNode
from tests.support.waiting import WAIT_S

CODE = grpc.StatusCode


@pytest.fixture
def client(node: FakeNode, transport: str) -> Iterator[snakepit.Client]:
    with snakepit.connect(f"unix:{node.socket}", timeout_s=WAIT_S) as client:
        yield client


@pytest.mark.parametrize(
    ("missing", "kind"),
    [
        ("session", errors.SessionNotFoundError),
        ("variable", errors.VariableNotFoundError),
        ("program", errors.ProgramNotFoundError),
        ("something new", errors.NotFound),
    ],
)
def test_missing_object(client: snakepit.Client, bridge: FakeBridge, missing: str, kind: type) -> None:
    text = "Program not found: x" if missing == "variable" else "Variable not found: x"
    bridge.fail_next = [(CODE.NOT_FOUND, text, {"error_kind": "not_found", "missing": missing})]
    with pytest.raises(errors.NotFound) as caught:
        client.ping()
    assert (type(caught.value), str(caught.value)) == (kind, text)


@pytest.mark.parametrize(
    ("limit", "text", "is_repeated"),
    [
        ("queue_max", "other words", True),
        ("queue_timeout_ms", "other words", True),
        ("concurrent_requests_max", "other words", True),
        ("sessions_max", "the queue of pool a is full", False),
    ],
)
def test_limit_decides_whether_a_call_waits(
    client: snakepit.Client, bridge: FakeBridge, limit: str, text: str, is_repeated: bool
) -> None:
    refusal = (CODE.RESOURCE_EXHAUSTED, text, {"error_kind": "exhausted", "done": "no", "limit": limit})
    bridge.fail_next = [refusal, (CODE.INVALID_ARGUMENT, "the second attempt")]
    with pytest.raises(errors.Invalid if is_repeated else errors.Exhausted):
        client.call("add")


@pytest.mark.parametrize(
    ("limit", "text", "is_too_large"),
    [("value_bytes_max", "other words", True), ("sessions_max", "variable value_bytes_max", False)],
)
def test_limit_decides_whether_a_value_is_divided(
    client: snakepit.Client, bridge: FakeBridge, limit: str, text: str, is_too_large: bool
) -> None:
    bridge.fail_next = [(CODE.RESOURCE_EXHAUSTED, text, {"error_kind": "exhausted", "limit": limit})]
    with pytest.raises(errors.Exhausted) as caught:
        client.ping()
    assert _parts.is_too_large(caught.value) is is_too_large


@pytest.mark.parametrize(("trailers", "after_s"), [({"retry_after_ms": "1500"}, 1.5), ({}, 0)])
def test_time_until_a_circuit_closes(
    client: snakepit.Client, bridge: FakeBridge, trailers: dict[str, str], after_s: float
) -> None:
    trailers = {"error_kind": "circuit_open", "done": "no", **trailers}
    bridge.fail_next = [(CODE.UNAVAILABLE, "retry after 250 ms", trailers)]
    with pytest.raises(errors.CircuitOpen) as caught:
        client.call("add")
    assert caught.value.retry_after_s == after_s


def test_hint_follows_the_last_separator() -> None:
    error = _status.from_status(CODE.INVALID_ARGUMENT, '"a; hint: b" is no name; hint: use letters')
    assert error.hint == "use letters"


def test_reason_and_limit_are_attributes(client: snakepit.Client, bridge: FakeBridge) -> None:
    text = "value_bytes_max: message length too large: found 2 bytes, the limit is: 1 bytes"
    bridge.fail_next = [(CODE.RESOURCE_EXHAUSTED, text, {"error_kind": "exhausted", "reason": "full"})]
    with pytest.raises(errors.Exhausted) as caught:
        client.ping()
    assert (caught.value.reason, caught.value.limit) == ("full", "")
    refusal = _status.from_refusal(
        "the value of x has 2 bytes, the limit value_bytes_max is 1; hint: split it"
    )
    assert (refusal.reason, refusal.limit) == ("too_large", "value_bytes_max")
