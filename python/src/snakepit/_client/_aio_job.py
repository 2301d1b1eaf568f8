"""A job: a tool call that the cluster owns, for asyncio."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, Self

from snakepit._client._ops import jobs
from snakepit._client._ops.jobs import Address, JobStatus
from snakepit._client._result_type import T_co
from snakepit._client._sender import AsyncSender
from snakepit._client._traces import short_traces
from snakepit.errors import WrongResult


@short_traces
class AsyncJob(Generic[T_co]):
    """A tool call that is written to its session first, and that any node runs later.

    `submit` creates a job, and `Client.job` finds it again, in any process. This object has only the job's
    name, so after `retry` or `replace_job` it means the new job. Its methods raise NotFound if there is no
    such job, or if it has ended too long ago.
    """

    __slots__ = ("_address", "_check", "_convert", "_sender")

    def __init__(
        self,
        sender: AsyncSender,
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
        """NAME@SESSION."""
        return self._address.id

    @property
    def name(self) -> str:
        """The job's name in its session."""
        return self._address.name

    @property
    def session_id(self) -> str:
        """The id of its session. Jobs without a session are kept in `jobs:USER` or `jobs:local`."""
        return self._address.scope.session_id

    async def status(self) -> JobStatus:
        """The job's state, with its progress and its result."""
        return await self._checked_sender().run(jobs.status(self._address))

    async def result(self, timeout_s: float | None = None) -> T_co:
        """Wait for the end of the job, and return its value. The waiting survives the death of a node.

        Raises ToolError if the tool raised an exception or reached its time limit, Lost if its worker or node
        was lost, JobCancelled, or StillRunning after `timeout_s`. Without `timeout_s`, it waits as long as
        the job takes, but raises Unavailable if no node answers for 30 s. A tool must not wait: it gets
        Refused if the job has not ended. If `submit` got the tool as a function, the value has its return
        type, or this raises WrongResult.
        """
        transport = self._checked_sender().transport
        waiting, ended = jobs.Waiting(self._address, timeout_s), None
        while ended is None:
            ended = await AsyncSender(transport, waiting.limit_s()).run(waiting.ask())
        if ended.error is not None:
            raise ended.error
        try:
            value: T_co = ended.value if self._convert is None else self._convert(ended.value)
        except WrongResult as error:
            error.job_id = self.id
            raise
        return value

    async def cancel(self) -> bool:
        """End the job. Returns False if it has ended already.

        When this returns, the job can no longer write. Its tool is stopped as in a cancelled call. What it
        has done or submitted stays.
        """
        return await self._checked_sender().send(jobs.cancel(self._address))

    async def retry(self) -> Self:
        """Submit a failed or cancelled job again, with the same name. Raises Refused for other jobs."""
        await self._checked_sender().send(jobs.retry(self._address))
        return self

    def _checked_sender(self) -> AsyncSender:
        if self._check is not None:
            self._check(self.name)
        return self._sender

    def __repr__(self) -> str:
        return f"AsyncJob({self.id!r})"
