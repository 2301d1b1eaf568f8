"""Turns the requests of a workflow's function into operations."""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._client._ops import commits, jobs, variables
from snakepit._client._scope import Scope
from snakepit._client._sender import AsyncSender, Sender
from snakepit._client._transaction import AsyncTransaction, Transaction
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._tools import _scopes
from snakepit._tools._durable import RetryLater
from snakepit._transport import _methods
from snakepit._transport._methods import Method, Transport
from snakepit.errors import Conflict, SessionNotFoundError, SnakepitError
from snakepit.worker._calls import _archived
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs._step_values import StepValues
from snakepit.worker._workflows import _outcomes, _writes
from snakepit.worker._workflows._arguments import Arguments
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._journal import ClusterJournal, outside_body, record_job
from snakepit.worker._workflows._losses import Losses
from snakepit.worker._workflows._model import (
    Abort,
    Changes,
    Kind,
    Operation,
    Outcome,
    Recorded,
    Request,
    StepCall,
    Verdict,
)
from snakepit.worker._workflows._outcomes import PREVIEW_BYTES_MAX, canonical
from snakepit.worker._workflows._previews import preview

# The names of operations, by method. Reads are recorded, and the others are steps.
READS: Final = {
    "GetVariable": "get",
    "GetVariables": "get_many",
    "ListVariables": "list_variables",
    "ReadList": "last",
    "GetVariableHistory": "history",
    "GetSession": "info",
    "GetProgram": "program",
    "ListPrograms": "programs",
    "GetJob": "status",
    "ListJobs": "jobs",
    "ListTools": "tools",
}
_JOB_CONTROLS: Final = {"StopJob": "stop", "CancelJobs": "cancel", "RetryJob": "retry"}
# The fields that say what such a request is about, and their names in its arguments.
_SUBJECTS: Final = {
    "variable_identifier": "name",
    "variable_identifiers": "names",
    "program_id": "name",
    **{name: name for name in ("name", "names", "pattern", "limit", "before_version", "states", "tool")},
}
_TIMING_OPTIONS: Final = ("delay_ms", "start_at_ms", "timeout_ms")
_ALL_SESSIONS: Final = ("x-snakepit-sessions", "all")
# A finished job keeps its name for at least this long.
_JOB_RETENTION_MS: Final = 7 * 86_400_000
_POLL_DELAY_S_MIN: Final = 0.1
_POLL_DELAY_S_MAX: Final = 600.0


class Requests:
    """Plans the requests of one attempt."""

    def __init__(
        self, invocation: Invocation, journal: ClusterJournal, engine: Engine, losses: Losses
    ) -> None:
        self._losses = losses
        self._invocation = invocation
        self._journal = journal
        self._engine = engine
        # A job without a session is stored in one all the same.
        self._storage_session = invocation.call.job.id.partition("@")[2]

    def is_own(self, session_id: str) -> bool:
        """Whether an id names the job's session."""
        return session_id in (self._invocation.call.session_id, self._storage_session)

    def plan(self, method: Method[Any, Any], request: Any, *, is_async: bool) -> Operation:
        """The operation that stands for a request. Blocks the job if there is none."""
        _writes.refuse_principal(method, self._invocation.call.principal)
        is_own = self.is_own(getattr(request, "session_id", self._storage_session))
        if not is_own:
            method = replace(method, metadata=(*method.metadata, _ALL_SESSIONS))
        if method.name in READS and (is_own or method.name == "GetJob"):
            return self._read(method, request)
        if method.name in _writes.WRITES and is_own:
            return self._write(method, request)
        if method.name == "CommitJobs" and not request.changes:
            return self._relay(method, request, is_async=is_async)
        if method.name in _JOB_CONTROLS:
            return self._step(
                "step", _JOB_CONTROLS[method.name], self._subject(request), method, request, is_async=is_async
            )
        if method.name == "ExecuteTool":
            arguments = {
                "tool": request.tool_name,
                "arguments": arguments_of(request),
                **self._subject(request),
            }
            return self._step("step", "call", arguments, method, request, is_async=is_async)
        problem = f"the workflow's function can't send {method.name}"
        if method.name == "PlanRetry":
            self._engine.block(problem, "leave out skip_risky, because a workflow knows what it has done")
        if method.name == "RerunJob":
            self._engine.block(
                problem, "retry the job without from_step, which only an admin's client may use"
            )
        if method.name == "InitializeSession" and not is_own:
            self._engine.block(
                problem,
                "submit the child to the workflow's own session, or create the other session in a step, "
                "where connect() has the worker's rights, not the caller's",
            )
        if is_own:
            self._engine.block(problem, "move that into a step")
        return self._engine.block(
            f"{problem} to another session",
            "submit a job to that session; if you move this into a step, connect() has the worker's rights "
            "there, not the caller's",
        )

    def _subject(self, request: Any) -> dict[str, Any]:
        subject = {}
        for field, value in request.ListFields():
            if field.name in _SUBJECTS:
                subject[_SUBJECTS[field.name]] = value if isinstance(value, str | int) else sorted(value)
            elif field.name == "session_id" and not self.is_own(value):
                subject["session"] = value
        return subject

    def _named_jobs(self, request: Any) -> list[str]:
        match request:
            case sessions.GetJobRequest() | sessions.StopJobRequest() | sessions.RetryJobRequest():
                names = [request.name]
            case sessions.CancelJobsRequest():
                names = list(request.names)
            case sessions.CommitRequest():
                names = [submit.name for submit in request.submits]
            case _:
                return []
        session_id = self._storage_session if self.is_own(request.session_id) else request.session_id
        return [f"{name}@{session_id}" for name in names]

    # --- operations with one entry ---

    def session_operation(self, name: str, arguments: object, run: Callable[[], Outcome]) -> Request:
        """An operation that stores the result of `run`, or its definite failure."""

        def action() -> Outcome:
            try:
                with self._unless_transient():
                    outcome = run()
            except Exception as error:
                outcome = _outcomes.failure(error)
            return self._journal.limit_size(outcome, operation)

        operation = Request("session", name, canonical(arguments), run=lambda: outside_body(action))
        return operation

    def _read(self, method: Method[Any, Any], request: Any) -> Request:
        def run() -> Outcome:
            return Outcome("ok", _record_response(self._journal.read(method, request)))

        operation = self.session_operation(READS[method.name], self._subject(request), run)
        operation.jobs = self._named_jobs(request)
        operation.read = lambda recorded: method.response.FromString(recorded.data)
        return operation

    def _write(self, method: Method[Any, Any], request: Any) -> Request:
        write = _writes.as_commit(request)
        if write is None:
            self._engine.block(_writes.UNSUPPORTED, "leave that option out")
        attempts = commits.Attempts() if write.required else None

        def run() -> Outcome:
            if attempts is not None:
                attempts.begin()
            return Outcome("ok", changes=Changes(self._with_preconditions(write), attempts))

        operation = self.session_operation(*_describe_commit(write.commit), run)
        operation.is_submit = not write.commit.changes and not any(it.replace for it in write.commit.submits)
        operation.read = lambda recorded: _writes.response(method, self._storage_session, recorded.changed)
        return operation

    def _with_preconditions(self, write: _writes.Write) -> sessions.CommitRequest:
        commit = sessions.CommitRequest()
        commit.CopyFrom(write.commit)
        sender = Sender(self._journal.transport)
        for change in commit.changes:
            if (expected := write.required.get(change.name)) is None:
                continue
            variable = sender.send(variables._read(Scope(commit.session_id), change.name, bypass_cache=True))
            if expected not in (0, variable.version):
                raise Conflict(f"version mismatch: expected {expected}, current is {variable.version}")
            change.name = variable.name
            if expected:
                commit.seen.add(name=variable.name, variable_id=variable.id, version=expected)
        return commit

    def transact(
        self,
        scope: Scope,
        function: Callable[..., Any],
        positional: tuple[Any, ...],
        named: dict[str, Any],
        *,
        is_async: bool,
    ) -> Request:
        """`Session.transact`: the function's result and its changes share one entry."""
        if not self.is_own(scope.session_id):
            self._engine.block("the workflow has a transaction in another session", "submit a job to it")
        name = getattr(function, "__name__", "function")
        values = StepValues(function, name, converts=False)
        attempts = commits.Attempts()
        transport: Any = _Blocking(self._journal.transport) if is_async else self._journal.transport

        def run() -> Outcome:
            while True:
                attempts.begin()
                transaction = (
                    AsyncTransaction.begin(AsyncSender(transport), scope)
                    if is_async
                    else Transaction.begin(Sender(transport), scope)
                )
                try:
                    value = _complete(function(transaction, *positional, **named))
                    request = transaction.draft.request()
                    break
                except Conflict as conflict:
                    if not transaction.draft.is_outdated:
                        raise
                    time.sleep(attempts.pause_s(conflict))
            if arguments.have_changed():
                problem = f"the transaction {name} changes an argument, which a replay would skip"
                raise Abort(Verdict("blocked", f"{problem}; hint: return the new value"))
            transaction.draft.refuse_lost_changes()
            if request is not None and self._losses.exist:
                self._losses.check(_describe_commit(request), "session.transact")
            changes = None if request is None else Changes(request, attempts)
            return Outcome("ok", Recorded(values.results.encode(value)[0]), changes=changes)

        arguments = Arguments(values, (None, *positional), named)
        operation = self.session_operation("transact", {name: list(arguments.forms.values())}, run)
        operation.passed = (positional, named)
        # The first parameter is the transaction.
        operation.preview = lambda: preview({name: dict([*arguments.shown().items()][1:])}).text
        operation.read = lambda recorded: values.results.read(recorded.result or sessions.StepResult())
        return operation

    # --- requests that are steps ---

    def _step(
        self,
        kind: Kind,
        name: str,
        arguments: object,
        method: Method[Any, Any],
        request: Any,
        *,
        is_async: bool,
        around: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
        record: Callable[[Any], Recorded] | None = None,
    ) -> StepCall:
        invocation = self._invocation
        # A tool may have run although its call has failed, so the workflow has to decide what to do.
        guard = contextlib.nullcontext if method.runs_tool else self._unless_transient
        timeout_s = invocation.timeout_ms / 1000 or None if method.runs_tool else None

        def send() -> Any:
            with guard(), around():
                return self._journal.transport.unary(method, request, timeout_s=timeout_s)

        async def send_async() -> Any:
            transport = invocation.callbacks.async_session(invocation)._sender.transport
            with guard(), around():
                return await transport.unary(method, request, timeout_s=timeout_s)

        return StepCall(
            kind,
            name,
            canonical(arguments),
            jobs=self._named_jobs(request),
            read=lambda recorded: method.response.FromString(recorded.data),
            code=send_async if is_async else send,
            record=record or _record_response,
            is_async=is_async,
        )

    def _relay(
        self, method: Method[Any, Any], request: sessions.CommitRequest, *, is_async: bool
    ) -> StepCall:
        """A submit to another session. The job's name makes a repeat harmless, while that job is retained."""
        if any(submit.replace for submit in request.submits):
            self._engine.block("the workflow replaces a job in another session", "submit a job that does so")
        unknown = Abort(
            Verdict(
                "blocked",
                "a submit to another session was interrupted, and its job would be gone by now; "
                "hint: look for it in the event log, and cancel this job",
            )
        )

        @contextlib.contextmanager
        def deduplicated() -> Iterator[None]:
            for submit, timing in zip(request.submits, operation.options, strict=True):
                for option in _TIMING_OPTIONS:
                    submit.ClearField(option)
                submit.MergeFrom(sessions.Submit(**timing))
            is_repeat = operation.number <= len(self._journal.history.entries)
            if self._age_ms(operation) > _JOB_RETENTION_MS:
                raise unknown
            try:
                yield
            except SessionNotFoundError:
                if is_repeat:
                    raise unknown from None
                raise

        name, arguments = _describe_commit(request)
        arguments |= self._subject(request)
        operation = self._step(
            "relay", name, arguments, method, request, is_async=is_async, around=deduplicated
        )
        operation.is_submit = True
        operation.options = [
            {field.name: value for field, value in submit.ListFields() if field.name in _TIMING_OPTIONS}
            for submit in request.submits
        ]
        return operation

    def remote_result(self, job: jobs.Address, timeout_ms: int, *, is_async: bool) -> StepCall:
        """Poll a job in another session until it has ended, with pauses that grow with its age."""

        def record(found: sessions.Job) -> Recorded:
            if found.state not in jobs.OPEN:
                return record_job(found)
            age_ms = self._age_ms(operation)
            if age_ms >= operation.options[0] or found.cron:
                raise jobs.still_running(found)
            delay_s = min(age_ms / 4, operation.options[0] - age_ms) / 1000
            raise RetryLater(min(max(_POLL_DELAY_S_MIN, delay_s), _POLL_DELAY_S_MAX))

        @_scopes.scope
        def polling_archive() -> Iterator[None]:
            try:
                yield
            except SnakepitError as error:
                if error.reason != _archived.REASON:
                    raise
                operation.needs_archive = True
                raise RetryLater(_archived.pause_ms(self._invocation.call.job) / 1000) from None

        method = _archived.failing_fast(replace(_methods.GET_JOB, metadata=(_ALL_SESSIONS,)))
        request = sessions.GetJobRequest(session_id=job.scope.session_id, name=job.name)
        operation = self._step(
            "step",
            "result",
            {"job": job.id},
            method,
            request,
            is_async=is_async,
            around=polling_archive,
            record=record,
        )
        operation.options = [timeout_ms]
        return operation

    def _age_ms(self, operation: Operation) -> int:
        return 0 if operation.start is None else self._journal.now_ms() - operation.start.time_ms

    @_scopes.scope
    def _unless_transient(self) -> Iterator[None]:
        try:
            yield
        except SnakepitError as error:
            if _outcomes.is_transient(error):
                raise self._journal.interruption(error) from None
            raise


class _Blocking:
    """Gives an async transaction its responses at once, so that its function needs no event loop."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def unary(self, method: Method[Any, Any], request: Any, *, timeout_s: float | None = None) -> Any:
        """Send a request."""
        return self._transport.unary(method, request, timeout_s=timeout_s)


def _complete(value: Any) -> Any:
    """The result of a transaction's function, which may be a coroutine that awaits only its transaction."""
    if not inspect.iscoroutine(value):
        return value
    try:
        value.send(None)
    except StopIteration as end:
        return end.value
    except RuntimeError as error:
        if "event loop" not in str(error):
            raise
    value.close()
    problem = "the function of transact awaits something other than its transaction"
    raise Abort(Verdict("blocked", f"{problem}; hint: do that before the transaction"))


def _record_response(response: Any) -> Recorded:
    shown = None
    if isinstance(response, pb.GetVariableResponse) and not response.variable.unsent_items:
        shown = sessions.StepResult(
            value=response.variable.value, binary_value=response.variable.binary_value
        )
    is_small = response.ByteSize() <= PREVIEW_BYTES_MAX
    return Recorded(shown if is_small else None, response.SerializeToString())


def plain(value: WireAny, payload: bytes = b"") -> Any:
    """An encoded value as JSON for a key. A digest stands for binary data."""
    try:
        parsed = json.loads(value.value)
    except ValueError:
        parsed = value.value.hex()
    return [parsed, hashlib.sha256(payload).hexdigest()] if payload else parsed


def arguments_of(call: sessions.Submit | pb.ExecuteToolRequest) -> dict[str, Any]:
    """The arguments of a call or a job, as JSON for a key."""
    return {
        name: plain(value, call.binary_parameters.get(name, b"")) for name, value in call.parameters.items()
    }


def _describe_commit(commit: sessions.CommitRequest) -> tuple[str, dict[str, Any]]:
    """The name and the arguments of a commit's operation. They leave out line numbers and timing options."""
    parts: dict[str, dict[str, Any]] = {}
    for change in commit.changes:
        kind: str = change.WhichOneof("change") or ""
        if kind in ("set", "add"):
            value = plain(getattr(change, kind), change.binary)
        elif kind == "delete" or change.list.remove_last:
            kind = "delete" if kind == "delete" else "pop_last"
            value = None
        else:
            kind = "extend"
            value = [plain(item) for item in (*change.list.items, *change.trimmed_list.list.items)]
        parts.setdefault(kind, {})[change.name] = value
    for submit in commit.submits:
        parts.setdefault("submit", {})[submit.name] = {submit.tool: arguments_of(submit)}
    return parts.popitem() if len(parts) == 1 else ("commit", parts)
