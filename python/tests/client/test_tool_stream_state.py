"""Tests where a reader continues a broken stream, without a node."""

from __future__ import annotations

import grpc
import pytest

from snakepit import errors
from snakepit._client._ops import tools
from snakepit._client._ops.tools import ToolChunk
from snakepit._client._tool_stream_state import RESUME_TIMEOUT_S, ToolStreamState
from tests.transport.test_attempts import BUSY, Status, repeat

CODE = grpc.StatusCode


def new_state(now: list[float]) -> ToolStreamState:
    return ToolStreamState(tools.stream("count", {"to": 9}, "s1"), 60.0, nodes=2, clock=lambda: now[0])


def failure(error: Status) -> errors.SnakepitError:
    from snakepit._transport import _status

    exception = _status.from_rpc_error(error)
    exception.__cause__ = error
    return exception


def chunk(number: int, call_id: str = "c1") -> ToolChunk:
    return ToolChunk(number, number, call_id, {})


def test_stream_continues_after_the_last_chunk() -> None:
    stream = new_state([0.0])
    assert (stream.call_id, stream.number) == ("", -1)
    stream.record(chunk(0))
    stream.record(chunk(1))
    assert stream.delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed"))) == 0
    request = stream.call.request
    assert (request.resume_call_id, request.resume_from) == ("c1", 2)
    assert (request.tool_name, request.session_id, request.stream) == ("count", "s1", True)
    # The repeated run of the tool has a new call id, and the same chunk numbers.
    stream.record(chunk(2, "c2"))
    stream.delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed")))
    assert (stream.call.request.resume_call_id, stream.call.request.resume_from) == ("c2", 3)


def test_stream_without_chunks_is_not_resumed() -> None:
    with pytest.raises(errors.Unavailable, match="Socket closed"):
        new_state([0.0]).delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed")))


def test_missing_session_may_be_an_argument() -> None:
    with pytest.raises(errors.SessionNotFoundError, match="not found: a") as caught:
        new_state([0.0]).delay_after(failure(Status(CODE.NOT_FOUND, "Session not found: a")))
    assert "use stream_with" in caught.value.hint


def test_tool_error_is_not_retried() -> None:
    stream = new_state([0.0])
    stream.record(chunk(0))
    with pytest.raises(errors.ToolError):
        stream.delay_after(failure(Status(CODE.UNKNOWN, "ValueError: odd", error_kind="tool", done="maybe")))


def test_first_error_is_raised_if_the_log_lacks_the_stream() -> None:
    stream = new_state([0.0])
    stream.record(chunk(0))
    stream.delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed")))
    with pytest.raises(errors.Unavailable, match="Socket closed"):
        stream.delay_after(
            failure(Status(CODE.INVALID_ARGUMENT, "no stream of call c1", error_kind="invalid"))
        )


def test_resuming_has_a_time_limit() -> None:
    now = [0.0]
    stream = new_state(now)
    stream.record(chunk(0))
    stream.delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed")))
    assert stream.delay_after(failure(Status(CODE.UNAVAILABLE, "failed to connect"))) == 0
    assert stream.delay_after(failure(Status(CODE.UNAVAILABLE, "no leader", error_kind="unavailable"))) > 0
    now[0] = RESUME_TIMEOUT_S
    with pytest.raises(errors.Unavailable, match="Socket closed"):
        stream.delay_after(failure(Status(CODE.UNAVAILABLE, "failed to connect")))


def test_lost_stream_is_not_resumed() -> None:
    stream = new_state([0.0])
    stream.record(chunk(0))
    with pytest.raises(errors.Lost):
        stream.delay_after(failure(Status(CODE.UNKNOWN, "was lost", error_kind="lost", done="maybe")))


def test_stream_that_must_not_run_twice_fails() -> None:
    stream = new_state([0.0])
    stream.record(chunk(0))
    stream.delay_after(failure(Status(CODE.UNAVAILABLE, "Socket closed")))
    with pytest.raises(errors.Unknown, match="was lost"):
        stream.delay_after(failure(Status(CODE.UNKNOWN, "was lost", error_kind="unknown", done="maybe")))


def test_stream_waits_for_a_free_worker() -> None:
    now = [0.0]
    stream = new_state(now)
    with pytest.raises(errors.Exhausted):
        repeat(stream.delay_after, failure(BUSY), now)
    assert 59 < now[0] < 60


def test_resumed_stream_waits_for_a_free_worker() -> None:
    now = [0.0]
    stream = new_state(now)
    stream.record(chunk(0))
    broken = failure(Status(CODE.UNAVAILABLE, "Socket closed"))
    stream.delay_after(broken)
    now[0] = 2 * RESUME_TIMEOUT_S
    assert stream.delay_after(failure(BUSY)) > 0
    # After the wait, it still has time to look for a node.
    stream.delay_after(broken)
    with pytest.raises(errors.Exhausted) as caught:
        repeat(stream.delay_after, failure(BUSY), now)
    assert 59 < now[0] < 60
    assert caught.value.maybe_done
