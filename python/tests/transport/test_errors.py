"""Tests of the exception tree and of the conversion from statuses."""

from __future__ import annotations

import pickle
import traceback

import grpc
import pytest

from snakepit import errors
from snakepit._transport import _status

CODE = grpc.StatusCode


@pytest.mark.parametrize(
    ("code", "details", "kind", "maybe_done"),
    [
        (CODE.INVALID_ARGUMENT, "value 2.0 is above maximum 1", errors.Invalid, False),
        (CODE.NOT_FOUND, "Variable not found: x", errors.VariableNotFoundError, False),
        (CODE.NOT_FOUND, "Session not found: s", errors.SessionNotFoundError, False),
        (CODE.NOT_FOUND, 'no tool is named "variable"; hint: call session', errors.NotFound, False),
        (CODE.NOT_FOUND, "no such tool", errors.NotFound, False),
        (CODE.ALREADY_EXISTS, "x is a float", errors.AlreadyExists, False),
        (CODE.ABORTED, "version mismatch", errors.Conflict, False),
        (CODE.FAILED_PRECONDITION, "locked", errors.Refused, False),
        (CODE.RESOURCE_EXHAUSTED, "queue full", errors.Exhausted, False),
        (CODE.UNAVAILABLE, "failed to connect to all addresses; Connection reset", errors.Unavailable, False),
        (CODE.UNAVAILABLE, "errors resolving node-1:7001: not found", errors.Unavailable, False),
        (CODE.UNAVAILABLE, "Received http2 header with status: 502", errors.Unavailable, True),
        (CODE.UNAVAILABLE, "upstream failed to connect", errors.Unavailable, True),
        (CODE.UNAVAILABLE, "Socket closed", errors.Unavailable, True),
        (CODE.DEADLINE_EXCEEDED, "too late", errors.Unknown, True),
        (CODE.UNKNOWN, "lost", errors.Unknown, True),
        (CODE.DATA_LOSS, "checksum", errors.DataLoss, False),
        (CODE.UNIMPLEMENTED, "not here", errors.SnakepitError, False),
    ],
)
def test_status_to_error(
    code: grpc.StatusCode, details: str, kind: type[errors.SnakepitError], maybe_done: bool
) -> None:
    error = _status.from_status(code, details)
    assert type(error) is kind
    assert str(error) == details
    assert error.maybe_done is maybe_done
    assert error.hint


@pytest.mark.parametrize(
    ("code", "details", "message", "maybe_done"),
    [
        (
            CODE.RESOURCE_EXHAUSTED,
            "CLIENT: Sent message larger than max (70 vs. 64)",
            "the request has 70 bytes, but the limit of a message is 64; send less at once",
            False,
        ),
        (
            CODE.RESOURCE_EXHAUSTED,
            "CLIENT: Received message larger than max (70 vs. 64)",
            "the response has 70 bytes, but the limit of a message is 64; request less at once",
            True,
        ),
        (
            CODE.OUT_OF_RANGE,
            "Error, decoded message length too large: found 70 bytes, the limit is: 64 bytes",
            "the request has 70 bytes, but the limit of a message is 64; send less at once",
            False,
        ),
    ],
)
def test_message_is_too_large(code: grpc.StatusCode, details: str, message: str, maybe_done: bool) -> None:
    error = _status.from_status(code, details)
    assert (type(error), str(error), error.maybe_done) == (errors.Invalid, message, maybe_done)
    assert error.hint in message


def test_hint_of_the_node_is_kept() -> None:
    error = _status.from_status(CODE.RESOURCE_EXHAUSTED, "the queue is full; hint: add workers")
    assert (str(error), error.hint) == ("the queue is full; hint: add workers", "add workers")


def test_status_without_text() -> None:
    assert str(_status.from_status(CODE.ABORTED, None)) == "ABORTED"
    assert isinstance(_status.from_status(None, None), errors.Unknown)


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("Variable not found: x", errors.VariableNotFoundError),
        ("x: version mismatch: expected 1, current is 2", errors.Conflict),
        ("variable is locked for optimization", errors.Refused),
        ("value 2.0 is above maximum 1", errors.Invalid),
        ("", errors.Invalid),
    ],
)
def test_refusal_to_error(text: str, kind: type[errors.SnakepitError]) -> None:
    assert type(_status.from_refusal(text)) is kind


def test_errors_extend_python_exceptions() -> None:
    assert issubclass(errors.Invalid, ValueError)
    assert issubclass(errors.VariableNotFoundError, KeyError)
    assert issubclass(errors.SessionNotFoundError, errors.NotFound)
    assert str(errors.VariableNotFoundError("no quotes")) == "no quotes"


def test_tool_error_attributes() -> None:
    error = errors.ToolError("ValueError", "bad", "Traceback …")
    assert (str(error), error.type, error.tool_message, error.traceback) == (
        "ValueError: bad",
        "ValueError",
        "bad",
        "Traceback …",
    )


def test_docstring_shows_the_class_tree() -> None:
    for name, kind in vars(errors).items():
        if isinstance(kind, type) and issubclass(kind, errors.SnakepitError):
            assert name in (errors.__doc__ or "")


def test_traceback_shows_the_hint_once() -> None:
    for error, text in (
        (errors.VariableNotFoundError("no x"), "no x\nhint: create it first, with `put` or `register`\n"),
        (errors.Invalid("a is wrong; use b", hint="use b"), "a is wrong; use b\n"),
        (errors.Invalid("a", hint=""), "a\n"),
        (errors.Denied("a"), "a\nhint: ask the owner of the access rules\n"),
        (errors.ToolError("ValueError", "no"), "ValueError: no\n"),
        (errors.ToolError("ValueError", "no", hint="use b"), "ValueError: no\nhint: use b\n"),
    ):
        for copy in (error, pickle.loads(pickle.dumps(error))):
            assert "".join(traceback.format_exception(copy)).endswith(f"{type(error).__name__}: {text}")
    assert str(errors.Invalid("a")) == "a"
    assert errors.ToolError("ValueError", "no").hint == "see the tool's traceback"


def test_the_position_of_a_watch_comes_from_the_trailer():
    trailers = {"x-snakepit-error-kind": "fell_behind", "x-snakepit-after-position": "17"}
    assert _status.from_status(CODE.ABORTED, "missed 3", trailers).position == 17
