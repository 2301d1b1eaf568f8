"""Tests of the messages of exceptions in tools: today's, and those of both earlier releases."""

from __future__ import annotations

from typing import Any

import pytest

import snakepit
from snakepit._proto.snakepit_bridge_pb2 import ToolError as Message
from snakepit._values import _tool_errors
from tests.support.fake_node import FakeNode, Link

OUT_OF_MEMORY = "use a smaller batch or a smaller dtype, or work in pieces"
MISFIT = "operands could not be broadcast together with shapes (2,3) (4,)"


def _explain(error: BaseException) -> Message:
    message = Message(type=type(error).__name__, message=str(error))
    _tool_errors.explain(message, error)
    return message


def test_releases_before_this_one_find_kind_and_hint() -> None:
    # The first release reads kind and hint from fields 4 and 5, the second one reads the hint from field 4.
    known = _explain(MemoryError("Unable to allocate 8 B"))
    assert (known.kind, known.hint, dict(known.details)) == (
        "out_of_memory",
        OUT_OF_MEMORY,
        {"requested_bytes": "8", "device": "cpu"},
    )
    own: Any = ValueError("bad")
    own.hint = "use a good one"
    assert (_explain(own).kind, _explain(own).hint) == ("use a good one", "use a good one")
    assert (_explain(ValueError("bad")).kind, _explain(ValueError("bad")).hint) == ("", "")


@pytest.mark.parametrize(
    ("fields", "kind", "hint"),
    [
        ({"kind": "out_of_memory", "hint": "use less"}, "out_of_memory", "use less"),
        ({"kind": "use less"}, "", "use less"),
        ({"kind": "use less", "hint": "use less"}, "", "use less"),
        ({}, "", snakepit.ToolError.default_hint),
    ],
)
def test_messages_of_all_releases_are_read(fields: dict[str, Any], kind: str, hint: str) -> None:
    error = _tool_errors.read(Message(type="ValueError", message="bad", **fields))
    assert (error.kind, error.hint, error.details) == (kind, hint, {})


def test_worker_explains_errors_of_libraries(link: Link) -> None:
    error = link.error(link.call("fail_with", text=MISFIT))
    assert error.kind == "shape_mismatch"
    assert dict(error.details) == {"expected_shape": "(2,3)", "actual_shape": "(4,)"}
    assert "reshape" in error.hint


def test_caller_gets_kind_and_details(node: FakeNode) -> None:
    def train(_: str) -> None:
        raise MemoryError("Unable to allocate 8 B")

    node.bridge.tools["train"] = train
    with snakepit.connect(f"unix:{node.socket}") as client, pytest.raises(snakepit.ToolError) as caught:
        client.call("train")
    assert (caught.value.kind, caught.value.details["requested_bytes"]) == ("out_of_memory", "8")
