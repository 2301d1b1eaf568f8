"""A call that never found a worker reports the node's refusal, and not that its time has run out."""

from __future__ import annotations

import pytest

from snakepit import errors
from tests.client.test_tool_stream_state import failure, new_state
from tests.transport.test_attempts import BUSY, CODE, Status, new_call

LATE = "the call's deadline has passed; hint: set a longer deadline"


@pytest.mark.parametrize("kind", ["call", "idempotent call", "stream"])
def test_a_timeout_in_the_queue_reports_the_last_refusal(kind: str) -> None:
    attempts = new_state([0.0]) if kind == "stream" else new_call([0.0], 20, repeatable=kind != "call")
    convert = failure if kind == "stream" else lambda status: status
    attempts.delay_after(convert(BUSY))
    with pytest.raises(errors.Exhausted, match="add workers") as caught:
        attempts.delay_after(convert(Status(CODE.DEADLINE_EXCEEDED, LATE, done="no")))
    assert not caught.value.maybe_done


def test_a_call_that_may_have_run_reports_its_timeout() -> None:
    attempts = new_call([0.0], 20)
    attempts.delay_after(BUSY)
    with pytest.raises(errors.Unknown, match="a longer timeout_s"):
        attempts.delay_after(Status(CODE.DEADLINE_EXCEEDED, LATE, done="maybe"))
