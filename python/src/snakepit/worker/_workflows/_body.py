"""What a workflow's function reaches through `workflow_body`. Every call here becomes an operation."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import Any, Final, NoReturn, cast

from snakepit._client._ops import jobs, tools
from snakepit._client._ops.questions import Answer
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._client._scope import Call, Scope
from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.events_v1_pb2 import WaitCondition
from snakepit._running import warn_once
from snakepit._signals import SKIPPED, SignalWait, default_warning
from snakepit._tools._durable import mark_final
from snakepit._transport._methods import Method
from snakepit.errors import Invalid, Refused, StillRunning
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._jobs._steps import SYNC_STEPS, Step
from snakepit.worker._workflows import _outcomes
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._journal import ClusterJournal
from snakepit.worker._workflows._loop import ReplayLoop, timer
from snakepit.worker._workflows._losses import Losses
from snakepit.worker._workflows._mistakes import unwatched
from snakepit.worker._workflows._model import (
    ERASED,
    NEVER,
    Condition,
    Operation,
    Outcome,
    Recorded,
    StepCall,
    Wait,
)
from snakepit.worker._workflows._outcomes import canonical
from snakepit.worker._workflows._requests import Requests, arguments_of, plain
from snakepit.worker._workflows._resources import Resources
from snakepit.worker._workflows._step_calls import FunctionCall
from snakepit.worker._workflows._stop_scopes import StopScope, current_scope

# Its request is a function that makes an operation. It passes through the session's transport, which knows
# whether the caller is async, and comes back to `send` or `send_async`.
_PERFORM: Final[Method[Any, Any]] = Method("Perform", pb.StepResult, pb.StepResult)
_QUESTION_BYTES_MAX: Final = 32 << 10
_STREAM_HINT: Final = "return a list, or stream with session.emit"


class Body:
    """The workflow's function in one attempt."""

    def __init__(
        self, invocation: Invocation, journal: ClusterJournal, engine: Engine, resources: Resources
    ) -> None:
        self._stop_request = invocation.stop_request
        self._trail = invocation.steps.trail
        self.resources = resources
        self._journal = journal
        self._engine = engine
        self.losses = Losses(invocation, engine)
        self._requests = Requests(invocation, journal, engine, self.losses)
        # The defaults of its steps.
        self._retries = journal.settings.retries
        delay_ms = invocation.entry.retry_delay_ms
        if journal.settings.HasField("retry_delay_ms"):
            delay_ms = journal.settings.retry_delay_ms
        self._retry_delay_ms = StepCall.retry_delay_ms if delay_ms is None else delay_ms
        self._submits: dict[str, int] = {}
        # The log positions of the jobs that it has submitted, so that nobody else can replace their results.
        self._children: dict[str, int] = {}
        for outcome in engine.remainder.dropped.values():
            self._children.update((outcome.value or Recorded()).children)
        self.next_arguments: pb.Submit | None = None
        self.last_step = ""
        self.result_waits = 0

    @property
    def is_closed(self) -> bool:
        """Whether the attempt's verdict is fixed."""
        return self._engine.is_closed

    def refuse(self, problem: str, hint: str = "move that into a step") -> NoReturn:
        """Block the job."""
        self._engine.block(problem, hint)

    def is_repeating(self) -> bool:
        """Whether the current code is replayed, or only unwinds."""
        return self._engine.is_repeating

    def now_ms(self) -> int:
        """The time of the latest delivered entry."""
        return self._engine.now_ms

    def changed(self, name: str) -> bool:
        """True, unless the journal fits False better."""
        return self._engine.changed(name)

    # --- steps ---

    def call_step(self, step: Step, positional: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Run or replay a sync step."""
        if self._engine.is_async:
            self._warn_of_timeout(step)
        return self._perform(self._new_call(step, positional, named, is_concurrent=False))

    def call_step_async(
        self,
        step: Step,
        positional: tuple[Any, ...],
        named: dict[str, Any],
        guard: Callable[[StepCall], None] | None = None,
    ) -> Awaitable[Any]:
        """Run or replay a step, while other tasks continue. `guard` may adapt it to a stop."""
        call = self._new_call(step, positional, named, is_concurrent=True)
        if guard is not None:
            guard(call)
        return self._perform_async(call)

    @unwatched
    def has_begun(self, step: Step, positional: tuple[Any, ...]) -> bool:
        """Whether an earlier attempt has begun the next call of a step with these arguments."""
        return self._engine.has_begun(FunctionCall(step, positional, {}, is_concurrent=True))

    @contextlib.contextmanager
    def stop_scope(self) -> Iterator[None]:
        """Set `current_scope` for the block. It is None in cleanup, when the caller knows of the stop."""
        engine, outer = self._engine, current_scope.get()
        task = cast("asyncio.Task[Any]", asyncio.current_task())
        was_cancelled = engine.has_ended_scopes and task.cancelling() > 0
        is_cleanup = (engine.knows_stop or was_cancelled) and (outer is None or outer.state != "open")
        scope = None if is_cleanup or self._stop_request is None else StopScope(self._stop_request)
        if scope is not None:
            engine.stop_scopes[scope] = None
        # A library would take the cancellation that has led to this cleanup for a new one.
        while is_cleanup and was_cancelled and task.uncancel():
            pass
        current_scope.set(scope)
        try:
            yield
        finally:
            # A generator that holds the block may be closed in another context, where `reset` would fail.
            current_scope.set(outer)
            if scope is not None:
                scope.state = "left"
                del engine.stop_scopes[scope]

    def call_on_thread(self, call: functools.partial[Any]) -> Coroutine[Any, Any, Any] | None:
        """What `asyncio.to_thread` awaits; None unless the function is a sync step."""
        if call.func not in SYNC_STEPS:
            return None
        step = SYNC_STEPS[call.func]
        self._warn_of_timeout(step)

        # The call must get its context and its copy of the arguments inside its own task.
        async def run() -> Any:
            return await self.call_step_async(step, call.args, call.keywords)

        return run()

    def _warn_of_timeout(self, step: Step) -> None:
        if step.timeout_s is not None:
            return
        timers = (it for it in self._engine.pending.by_key.values() if it.kind == "timer")
        if any(isinstance(it, Wait) and it.limits_work and not it.is_cancelled for it in timers):
            warn_once(
                f"an asyncio timeout can't interrupt the sync step {step.short_name}; "
                "hint: use @step(timeout_s=…)"
            )

    def _new_call(
        self, step: Step, positional: tuple[Any, ...], named: dict[str, Any], *, is_concurrent: bool
    ) -> StepCall:
        if step.is_generator:
            self.refuse(f"step {step.short_name} is a generator, whose items can't be recorded", _STREAM_HINT)
        self.last_step = step.short_name
        call = FunctionCall(step, positional, named, is_concurrent=is_concurrent)
        call.retries = self._retries if step.retries is None else step.retries
        call.retry_delay_ms = self._retry_delay_ms if step.retry_delay_ms is None else step.retry_delay_ms
        return call

    # --- waits ---

    def sleep(self, seconds: float) -> None:
        """Wait for a timer."""
        self._perform(timer(seconds))

    def wait_for(self, scope: Scope, wait: SignalWait) -> Call[Any]:
        """Wait for a signal."""
        self._require_own(scope)
        name, by, timeout_ms, default, shared = wait
        # A reference from the operation to `self` would be a cycle, and keep the journal in memory.
        trail = self._trail

        def read(recorded: Recorded) -> Any:
            assert recorded.result is not None  # noqa: S101
            value = scope.decode(recorded.result.value, recorded.result.binary_value)
            # Nodes store a boolean that replaces a string as text, and "false" would be true.
            return value == "true" if isinstance(value, str) and value in ("true", "false") else value

        def on_timeout(recorded: Recorded) -> object:
            if recorded.data:
                if default is NO_DEFAULT:
                    raise TimeoutError(f"nobody set the variable {name} in time, and the job {SKIPPED}")
                trail.add_loss(warning := default_warning(name), warning)
            return _or_raise(default, f"nobody set the variable {name}")

        condition = Condition(WaitCondition(variable=name, by=[by]), skips_consumed=not shared)
        operation = Wait("signal", name, canonical({"by": by}), condition=condition, timeout_ms=timeout_ms)
        return _waiting(operation, read, on_timeout)

    def ask(
        self, scope: Scope, value: object, by: list[str], timeout_ms: int, default: object
    ) -> Call[Answer]:
        """Ask a question, and wait for its answer."""
        self._require_own(scope)
        question = _outcomes.encode(value, "the question")
        if question.ByteSize() > _QUESTION_BYTES_MAX:
            raise Invalid(f"a question has at most {_QUESTION_BYTES_MAX} bytes", hint="link to the details")
        arguments = canonical({"value": plain(question.value, question.binary_value), "by": sorted(by)})
        condition = Condition(WaitCondition(by=by), question)
        return _waiting(
            Wait("ask", "ask", arguments, condition=condition, timeout_ms=timeout_ms),
            lambda recorded: Answer(recorded.decode(), recorded.data.decode()),
            lambda _: Answer(_or_raise(default, "nobody answered the question"), ""),
        )

    def wait_for_jobs(self, scope: Scope, names: list[str], timeout_ms: int) -> Call[bool]:
        """Wait for the end of several jobs. False after the timeout."""
        self._require_own(scope)
        operation = self._join("wait_for", names, timeout_ms)
        return _waiting(operation, lambda _: True, lambda _: False)

    def result(self, job: jobs.Address, timeout_ms: int | None) -> Call[pb.Job]:
        """Wait for the end of a job."""
        timeout_ms = NEVER if timeout_ms is None else timeout_ms
        if not self._requests.is_own(job.scope.session_id):
            return _call(functools.partial(self._requests.remote_result, job, timeout_ms))

        def on_timeout(_: Recorded) -> NoReturn:
            error = StillRunning(f"the job {job.id} has not finished in time")
            error.job_id = job.id
            raise error

        self.result_waits += 1
        operation = self._join("result", [job.name], timeout_ms)
        return _waiting(operation, lambda recorded: pb.Job.FromString(recorded.data), on_timeout)

    def _join(self, name: str, names: Sequence[str], timeout_ms: int) -> Wait:
        condition = Condition(WaitCondition(jobs={child: self._children.get(child, 0) for child in names}))
        return Wait(
            "jobs",
            name,
            canonical({"jobs": sorted(names)}),
            condition=condition,
            timeout_ms=timeout_ms,
            limits_work=True,
        )

    def _require_own(self, scope: Scope) -> None:
        if not self._requests.is_own(scope.id):
            raise Invalid(
                "a workflow can wait only in its own session", hint="submit a job, and get its result"
            )

    # --- the session and the job ---

    @unwatched
    def send(self, method: Method[Any, Any], request: Any) -> Any:
        """Run or replay a request."""
        return self._perform(self._plan_request(method, request, is_async=False))

    async def send_async(self, method: Method[Any, Any], request: Any) -> Any:
        """Run or replay a request."""
        return await self._perform_async(self._plan_request(method, request, is_async=True))

    def _plan_request(self, method: Method[Any, Any], request: Any, *, is_async: bool) -> Operation:
        if method is _PERFORM:
            operation: Operation = request(is_async=is_async)
            return operation
        if isinstance(request, pb.RetryJobRequest) and self._requests.is_own(request.session_id):
            self._children.pop(request.name, None)
        return self._requests.plan(method, request, is_async=is_async)

    def transact(
        self, scope: Scope, function: Callable[..., Any], positional: tuple[Any, ...], named: dict[str, Any]
    ) -> Call[Any]:
        """Run or replay a transaction."""
        return _call(functools.partial(self._requests.transact, scope, function, positional, named))

    def job_name(self, submit: pb.Submit) -> str:
        """A name for a job, which is the same in every attempt."""
        call = canonical([submit.tool, arguments_of(submit)])
        self._submits[call] = self._submits.get(call, 0) + 1
        return self._journal.derive(f"{call}#{self._submits[call]}")

    def is_stopped(self) -> bool:
        """Read or replay whether the job has been asked to stop."""

        def run() -> Outcome:
            is_stopped = self._journal.is_stopped()
            return Outcome("ok", Recorded(_outcomes.encode(is_stopped)), saw_stop=is_stopped)

        operation = self._requests.session_operation("stopped", {}, run)
        operation.read = Recorded.decode
        return bool(self._perform(operation))

    def restart(self, arguments: Mapping[str, Any]) -> None:
        """Begin a new round with these arguments, once the function has returned."""
        self.losses.check(dict(arguments), "its next round")
        submit = pb.Submit()
        tools.add_arguments(submit, arguments)
        self.next_arguments = submit

    # --- performing operations ---

    def _perform(self, operation: Operation) -> Any:
        if self._engine.is_async and isinstance(operation, Wait):
            self.refuse("an async workflow waits without await", "use AsyncSession and asyncio.sleep")
        if self.losses.exist:
            self.losses.check_operation(operation)
        return self._unwrap(operation, self._engine.call(operation))

    async def _perform_async(self, operation: Operation) -> Any:
        if not isinstance(asyncio._get_running_loop(), ReplayLoop):
            self.refuse("the workflow runs its own event loop", "define it with async def")
        if self.losses.exist:
            self.losses.check_operation(operation)
        return self._unwrap(operation, await self._engine.call_async(operation))

    def _unwrap(self, operation: Operation, outcome: Outcome) -> Any:
        """The first run also gets what was stored, so a replay can't differ from it."""
        recorded = outcome.value or Recorded()
        if recorded.restored:
            return recorded.restored.pop()
        if outcome.status == "cancelled":
            raise asyncio.CancelledError
        if outcome.status == "timeout":
            return cast("Wait", operation).on_timeout(recorded)
        if recorded.children:
            self._children.update(recorded.children)
        if recorded.is_erased:
            self._engine.fail(mark_final(Refused(ERASED)))
        try:
            if outcome.status == "ok":
                return operation.read(recorded)
            error = _outcomes.exception_of(recorded)
            self.losses.note(error, recorded)
        except Exception as cause:
            what = "result" if outcome.status == "ok" else "exception"
            author = f"step {operation.name}" if operation.kind == "step" else "an operation"
            self._engine.block(
                f"the stored {what} of {author} no longer fits its class or annotation",
                "keep its old fields and give new ones a default, or roll back",
                cause,
            )
        try:
            raise error
        finally:
            # A cycle would leave the cleanup of the callers' generators to the garbage collector.
            del error


class WatchedBody(Body):
    """While `_mistakes` watches the function, its steps still run at full speed."""

    call_step = unwatched(Body.call_step)
    _new_call = unwatched(Body._new_call)


def failed_step(error: BaseException) -> str:
    """The name of the step that raised this exception, a member of its group or its cause; empty if none.

    The traceback tells. A list of the steps' exceptions would keep their frames alive.
    """
    errors = [error]
    seen: set[int] = set()
    while errors:
        error = errors.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        for frame, _ in traceback.walk_tb(error.__traceback__):
            operation = frame.f_locals.get("operation") if frame.f_code is Body._unwrap.__code__ else None
            if isinstance(operation, Operation) and operation.kind == "step":
                return operation.name
        if (cause := error.__cause__ or error.__context__) is not None:
            errors.append(cause)
        if isinstance(error, BaseExceptionGroup):
            errors.extend(reversed(error.exceptions))
    return ""


def _call(plan: Callable[..., Operation]) -> Call[Any]:
    return Call(_PERFORM, plan, lambda result: result)


def _waiting(wait: Wait, read: Callable[[Recorded], Any], on_timeout: Callable[[Recorded], Any]) -> Call[Any]:
    wait.read, wait.on_timeout = read, on_timeout
    return _call(lambda **_: wait)


def _or_raise(default: object, problem: str) -> object:
    if default is NO_DEFAULT:
        raise TimeoutError(f"{problem} in time")
    return default
