"""A timeline doesn't attribute a decision to somebody who hasn't made it, or show an attempt as final."""

from __future__ import annotations

from typing import Any

import pytest

from snakepit._proto import events_v1_pb2 as pb
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit.verify._line import readable_event
from snakepit.verify._timeline import describe

FALSE = StepResult(value={"value": b"false"}).SerializeToString()
ASK = {"kind": "ask", "operation": "ask"}
RECEIVED = {"phase": "end", "start": 1, "outcome": "ok", "result": FALSE, "event": 7}


def description(**payload: Any) -> str:
    event = pb.Event(position=9, session_id="case", revision=9, principal={"name": "ann"}, **payload)
    return describe(readable_event(event.SerializeToString(), with_values=True), {5: "web/eve"}).partition(
        "job pay: "
    )[2]


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (
            ASK | {"phase": "start", "number": 1, "arguments": FALSE, "wait": {"by": ["staff-*"]}},
            "#1 asked staff-*: false",
        ),
        (ASK | RECEIVED, "#1 received the answer from event 7: false"),
        (ASK | RECEIVED | {"event": 5}, "#1 received the answer of web/eve from event 5: false"),
        (ASK | {"phase": "end", "start": 1, "outcome": "timeout"}, "#1 ask timeout"),
        (RECEIVED | {"kind": "signal", "operation": "approved"}, "#1 received approved from event 7: false"),
        (
            {"phase": "retry", "start": 1, "kind": "step", "operation": "send", "outcome": "raised"},
            "#1 step send raised (to be retried)",
        ),
    ],
)
def test_journal_entries(entry: dict[str, Any], expected: str) -> None:
    assert description(job_entry_recorded={"name": "pay", **entry}) == expected


def test_a_retry_and_a_schedule_differ_from_a_plain_submit() -> None:
    job = {"name": "pay", "tool": "payout"}
    assert description(job_submitted=job | {"retried": 5}) == "retried payout()"
    assert (
        description(job_submitted=job | {"cron": "@daily"}) == 'submitted payout() on the schedule "@daily"'
    )


@pytest.mark.parametrize(("call_id", "verb"), [("job:1:a", "ended its attempt:"), ("c1", "returned")])
def test_a_sealed_attempt_may_have_ended_in_a_wait(call_id: str, verb: str) -> None:
    end = pb.CallEnded(call_id=call_id, tool="pay", of_session="sealed:a", outcome="ok", result=b"secret")
    event = pb.Event(position=9, session_id="sealed:a", revision=9, call_ended=end)
    line = describe(readable_event(event.SerializeToString(), with_values=True), {5: "web/eve"})
    assert line.endswith(f"pay {verb} <encrypted>")


def test_control_characters_in_a_stored_principal_are_escaped() -> None:
    event = pb.Event(position=9, principal={"name": "x\n\x1b[2J"}, job_submitted={"name": "j", "tool": "t"})
    assert r'"x\n\u001b[2J" (unverified)' in describe(
        readable_event(event.SerializeToString(), with_values=True), {}
    )
