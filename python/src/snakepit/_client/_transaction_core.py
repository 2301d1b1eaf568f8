# Generated from _aio_transaction_core.py by scripts/lib/sync_client.py. Do not edit.
"""The methods of a transaction that differ only by `await`. `_transaction` adds the rest."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Self, TypeVar, Unpack

from snakepit._client import _signatures
from snakepit._client._draft import Draft
from snakepit._client._job import Job
from snakepit._client._ops import jobs, submits
from snakepit._client._ops.submits import DEFAULT_JOB_OPTIONS, JobOptions, NamedJobOptions
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._client._scope import Scope, Steps
from snakepit._client._sender import Sender
from snakepit._client._traces import short_traces
from snakepit._tools._conversion import Reader

R = TypeVar("R")


@short_traces
class TransactionCore:
    """Begins an attempt, serializes the reads that fill its draft, and adds jobs to it."""

    __slots__ = ("_draft", "_lock", "_sender")

    _draft: Draft
    _sender: Sender
    _lock: contextlib.AbstractContextManager[Any]

    @classmethod
    def begin(cls, sender: Sender, scope: Scope) -> Self:
        """Begin one attempt at the transaction, without contacting the cluster."""
        return cls._of(sender, Draft(scope))

    @classmethod
    def _of(cls, sender: Sender, draft: Draft) -> Self:
        self = cls.__new__(cls)
        self._draft, self._sender, self._lock = draft, sender, threading.Lock()
        return self

    def _read(self, steps: Steps[R]) -> R:
        # Each read is validated against the earlier ones, so reads must not overlap.
        with self._lock:
            return self._sender.run(steps)

    def get_many(self, *names: str, default: Any = NO_DEFAULT) -> dict[str, Any]:
        """Read several variables in one request. They must all exist unless you pass `default`."""
        return self._read(self._draft.get_many(names, default))

    def last(self, name: str, count: int) -> list[Any]:
        """Read only the last `count` items of a list, in order. A missing list counts as empty."""
        return self._read(self._draft.last(name, count))

    def peek(self, name: str, default: Any = None) -> Any:
        """Read a variable without conflict detection: the transaction commits even if it changes."""
        return self._read(self._draft.peek(name, default))

    def wait_for(
        self,
        name: str,
        *,
        timeout_s: float | timedelta,
        by: str = "*",
        default: Any = NO_DEFAULT,
        shared: bool = False,
    ) -> Any:
        """Like `Session.wait_for`. It reads outside the transaction, and suspending discards the changes."""
        wait = jobs.wait_for(self._draft.scope, name, by, timeout_s, default, shared=shared)
        return self._sender.run(wait)

    @_signatures.TransactionSubmit
    def submit(
        self,
        tool: str | Callable[..., Any],
        /,
        *positional: Any,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **arguments: Any,
    ) -> Job:
        """Submit a job as part of the transaction. Nothing is sent, and no job exists, until the commit.

        If the job is rejected, so is the whole transaction. See `Client.submit`.
        """
        name, arguments, options, convert = submits.prepare(tool, positional, arguments, options)
        return self._job_at(self._draft.submit(name, arguments, options), convert)

    def submit_with(
        self,
        tool: str,
        arguments: Mapping[str, Any],
        *,
        options: JobOptions = DEFAULT_JOB_OPTIONS,
        **named: Unpack[NamedJobOptions],
    ) -> Job:
        """Like `submit`, but takes the tool's arguments as a mapping, so they can't clash with options."""
        return self._job_at(self._draft.submit(tool, arguments, submits.merge(options, named)))

    def job(self, name: str) -> Job:
        """Return a handle to a job in this session. Its methods act immediately, outside the transaction."""
        return self._job_at(jobs.address(jobs.of_session(self._draft.scope), name))

    def _job_at(self, address: jobs.Address, convert: Reader | None = None) -> Job:
        return Job(self._sender, address, self._draft.before_job_request, convert)
