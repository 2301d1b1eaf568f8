# Generated from _aio_job.py by scripts/lib/sync_client.py. Do not edit.
"""A job: a tool call that the cluster owns."""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Generic, Self

from snakepit._client._job_reader import JobReader
from snakepit._client._ops import jobs
from snakepit._client._ops.jobs import Address, JobStatus
from snakepit._client._ops.retries import Retry
from snakepit._client._ops.tools import CallOptions
from snakepit._client._result_type import T_co
from snakepit._client._sender import Sender
from snakepit._client._tool_stream import ToolStream
from snakepit._client._traces import short_traces
from snakepit._running import current
from snakepit._transport._endpoints import Endpoints
from snakepit.errors import WrongResult


@short_traces
class Job(Generic[T_co]):
    """A handle to a background job: a tool call that is stored in its session and run later by any node.

    `submit` returns a handle, and `Client.job` gets one by id from any process. A handle refers to the job by
    name, so after `retry` or `replace_job` it refers to the new job. Its methods raise NotFound if the job
    doesn't exist, or has finished and is no longer retained.
    """

    __slots__ = ("_address", "_check", "_convert", "_sender")

    def __init__(
        self,
        sender: Sender,
        address: Address,
        check: Callable[[str], None] | None = None,
        convert: Callable[[Any], T_co] | None = None,
    ) -> None:
        self._sender = sender
        self._address = address
        # A transaction must know of each request, and may refuse it.
        self._check = check
        self._convert = convert

    @property
    def id(self) -> str:
        """The job's id, in the form `NAME@SESSION`."""
        return self._address.id

    @property
    def name(self) -> str:
        """The job's name, which is unique within its session."""
        return self._address.name

    @property
    def session_id(self) -> str:
        """The id of the job's session. Jobs submitted without one go to `jobs:USER` or `jobs:local`."""
        return self._address.scope.session_id

    def status(self, *, arguments: bool = False) -> JobStatus:
        """Return the job's current state, progress and result, and its `arguments` if you ask for them."""
        return self._checked_sender().run(jobs.status(self._address, arguments=arguments))

    def result(self, timeout_s: float | timedelta | None = None) -> T_co:
        """Wait for the job to finish and return its result. If a node fails, keep waiting on another.

        Without `timeout_s`, this waits as long as the job takes. It raises:

        - ToolError if the tool raised an exception or timed out.
        - Lost if the job's worker or node was lost.
        - JobCancelled if the job was cancelled.
        - StillRunning if `timeout_s` elapses first.
        - Unavailable if you passed no `timeout_s` and no node responds for 30 s.
        - Refused if you call it from a tool before the job has finished. Only workflows can wait for jobs.
        - Refused if the job is a blocked workflow, unless you call it from a workflow.
        - WrongResult if you passed a function to `submit` and the result doesn't match its return type.
        """
        transport = self._checked_sender().transport
        waiting, ended = jobs.Waiting(self._address, timeout_s, is_typed=self._convert is not None), None
        while ended is None:
            ended = Sender(transport, waiting.limit_s()).run(waiting.ask())
        if ended.error is not None:
            raise ended.error
        try:
            value: T_co = ended.value if self._convert is None else self._convert(ended.value)
        except WrongResult as error:
            error.job_id = self.id
            raise
        return value

    def stream(self, offset: str = "") -> ToolStream[Any]:
        """Iterate over the items that the job yields, in order, until it has finished.

        The stream begins with the first item of the job's latest run, or after `offset`, which comes from an
        earlier stream. Any number of readers can follow a job, and none of them affects it. Tools can't
        stream jobs.
        """
        endpoints = self._checked_sender().transport
        if current.get() is not None or not isinstance(endpoints, Endpoints):
            jobs.refuse_own_child(self.id)
            raise jobs.waiting_in_tool(self.id)
        job = JobReader(self._address.scope.metadata, endpoints.count, self.id, offset)
        convert = self._convert
        convert_result = None if convert is None else lambda value, **_: convert(value)
        return ToolStream(endpoints, job.call(), CallOptions(timeout_s=math.inf), convert_result, job=job)

    def cancel(self) -> bool:
        """Cancel the job. Returns False if it has already finished.

        Once this returns, the job can no longer write. A running tool is stopped in the same way as a
        cancelled call. Its earlier writes and the jobs it submitted are not undone.
        """
        return self._checked_sender().send(jobs.cancel(self._address))

    def stop(self) -> bool:
        """Ask the job to finish early and keep what it has written. Returns False if it has already finished.

        The tool's `until_stopped` loop ends, and `result` returns what the tool then returns. The job never
        runs again. It is cancelled if it isn't running, or takes longer than `cancel_grace_ms` to return.

        A workflow gets `asyncio.CancelledError` at its next wait instead, and can then compensate.
        """
        return self._checked_sender().send(jobs.stop(self._address))

    def answer(self, question_id: int, value: Any) -> None:
        """Answer one of a workflow's `JobStatus.questions`. Only True approves.

        Raises Refused if the question was already answered, was withdrawn or has timed out, and Denied if
        your principal doesn't match its `by`.
        """
        self._checked_sender().send(jobs.answer(self._address, question_id, value))

    def retry(
        self, *, from_step: str | int | None = None, force: bool = False, skip_risky: bool | None = None
    ) -> Self:
        """Resubmit a failed or cancelled job under the same name. A workflow resumes at its failure.

        A blocked workflow gets another attempt, and a waiting one skips the backoff of its steps. Raises
        Refused in any other state.

        `from_step` reruns any workflow that isn't running, from the latest call of the step with this name,
        or from the entry with this number. Later steps run again, with new idempotency keys if they had
        succeeded. This needs the role `admin`, and raises NotFound if the job has no such step.

        A retry is risky if it could repeat an effect, leave a child open or restart a wait, if the job's
        parent has moved on, or if later work has superseded it. Without `force`, that raises Refused and
        changes nothing. `skip_risky=False` also means `force`. A workflow's own retries aren't checked.

        The children whose failure a workflow would only replay are retried too. If one of them is risky,
        the whole retry is refused, even with `force`.
        """
        retry = Retry(jobs.step_text(from_step), skip_risky, force)
        self._checked_sender().run(retry.run(self._address))
        return self

    def _checked_sender(self) -> Sender:
        if self._check is not None:
            self._check(self.name)
        return self._sender

    def __repr__(self) -> str:
        return f"Job({self.id!r})"
