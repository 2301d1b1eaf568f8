"""The state of one job in memory."""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, Final

from snakepit import errors
from snakepit._client._ops import jobs as ops
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._running import StopRequest
from snakepit._testing._job_streams import Items
from snakepit._testing._journals import Journal
from snakepit._values import _encoding
from snakepit.worker._calls import _key_reads

_STEPS_MAX: Final = 2000
# How a node sends a journal entry's result that it can't decrypt.
_ENCRYPTED: Final = b"snakepit-sealed/"


@dataclass(eq=False)
class Stored:
    """A job. `shown` has all that nodes tell about it, except why it waits."""

    submit: sessions.Submit
    shown: sessions.Job
    key: str
    # By the clock of the jobs.
    due_ms: int
    # The principal that first submitted it or its parent, whoever has retried them since.
    submitter: str = ""
    # The job that first submitted it, as it was then.
    parent: Stored | None = None
    awaited: list[Stored] = field(default_factory=list)
    failures: int = 0
    # What its last attempt has asked to wait for, if anything.
    wait: pb.VariableWait = field(default_factory=pb.VariableWait)
    # When it was first found due. A serial job keeps this turn between its attempts.
    turn: int = 0
    stop_request: StopRequest = field(default_factory=StopRequest)
    steps: dict[bytes, sessions.GetStepResponse] = field(default_factory=dict)
    timeline: list[sessions.JobStep] = field(default_factory=list)
    items: Items = field(default_factory=Items)
    journal: Journal = field(default_factory=Journal)
    # While a workflow is suspended: the position up to which it has polled its waits.
    seen: int | None = None
    # The position of its end.
    ended: int = 0
    # That of the first job that it repeats, or else its own.
    first_ended: int = 0
    # Whether it or a job that it repeats has had an attempt.
    has_started: bool = False
    is_serial: bool = False
    is_repeatable: bool = False
    # The positions of the jobs that it repeats.
    retried: tuple[int, ...] = ()
    # What the worker has warned about in the latest attempt.
    warning: str = ""
    # The exception for which it was last scheduled to run again.
    raised: pb.ToolError | None = None

    @property
    def id(self) -> str:
        """NAME@SESSION."""
        return f"{self.shown.name}@{self.shown.session_id}"

    @property
    def is_open(self) -> bool:
        """Whether it has not ended."""
        return self.shown.state in ops.OPEN

    @property
    def first_submitted(self) -> int:
        """The position of the first job that it repeats, or else its own."""
        return min(self.retried, default=self.shown.position)

    def is_at(self, position: int) -> bool:
        """Whether a request with this `position` means it."""
        return position in (0, self.shown.position)

    def answer_step(self, request: sessions.GetStepRequest | sessions.PutStepRequest) -> Any:
        """The response to a request about a step of this job."""
        stored = self.steps.get(request.digest)
        if isinstance(request, sessions.GetStepRequest):
            if stored is not None and not stored.HasField("result"):
                raise errors.Refused(
                    "a step can't be replayed, because it has read a sealed session whose subject has been "
                    "erased since",
                    hint="read each subject in a job of its own, or in a step that returns None",
                )
            return stored or sessions.GetStepResponse()
        if stored is None and len(self.steps) >= _STEPS_MAX:
            message = f"job {self.id} has stored {_STEPS_MAX} steps, which is the limit"
            raise errors.Invalid(message, hint="use larger steps, or split the job")
        if stored is None:
            found = sessions.GetStepResponse(result=request.result, sources=request.sources)
            self.steps[request.digest] = found
            if request.step != _key_reads.RECORD:
                self.timeline.append(sessions.JobStep(name=request.step, attempt=self.shown.attempt))
        return sessions.PutStepResponse(existed=stored is not None)

    def failure(self) -> tuple[str, str] | None:
        """The summary and traceback of the exception for which it, or one of its steps, is retried."""
        for stored in reversed(self.journal.retries.values()):
            entry = JobEntryRecorded.FromString(stored.entry)
            if entry.outcome == "raised":
                summary = _encoding.decode(sessions.StepResult.FromString(entry.result).value)
                return summary, json.loads(entry.state.partition(b"\n")[2]).get("traceback", "")
        if self.raised is None:
            return None
        return f"{self.raised.type}: {self.raised.message}", self.raised.traceback

    def erase_reads(self, session_ids: Collection[str]) -> None:
        """Destroy the stored outcomes of the steps and operations that have read one of these sessions."""
        if not (erased := set(session_ids)):
            return
        for step in self.steps.values():
            if erased.intersection(step.sources):
                step.ClearField("result")
        for stored in self.journal.entries:
            entry = JobEntryRecorded.FromString(stored.entry)
            if erased.intersection(json.loads(entry.state.partition(b"\n")[0]).get("sources", ())):
                entry.result = _ENCRYPTED
                stored.entry = entry.SerializeToString()

    def check_own_name(self, request: sessions.CommitRequest, *, ends_job: bool) -> None:
        """Raise Invalid if the job submits its own name. Only the commit that ends it can pass it on."""
        for submit in request.submits:
            if f"{submit.name}@{request.session_id}" == self.id and not (submit.replace and ends_job):
                hint = "give the next job another name, or use replace_job in an atomic tool"
                problem = f"job {submit.name} cannot submit its own name while it runs"
                raise errors.Invalid(f"{problem}; hint: {hint}", hint=hint)
