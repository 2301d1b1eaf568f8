"""The `step` decorator. Its requests bypass the transaction of an atomic tool, so they cause no conflicts."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import inspect
import threading
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast, overload

from snakepit._client import _assignments
from snakepit._client._draft import Draft, Operation
from snakepit._client._scope import Apply, Steps
from snakepit._client._transaction import Transaction
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import current, runs_jobs, warn_once, workflow_body, workflow_hosts, workflow_step
from snakepit._tools._annotations import signature_of
from snakepit._tools._callables import BOUND
from snakepit._tools._durable import mark_final
from snakepit._tools._until_stopped import close, close_async
from snakepit._values._copying import SCALARS
from snakepit._values._durations import to_count, to_ms
from snakepit._values._known_secrets import is_secret
from snakepit.errors import Exhausted, Invalid, Refused, SnakepitError
from snakepit.worker._calls import _nested_calls, _step_sources
from snakepit.worker._calls._step_runs import Calls, Origin, StepRuns, nested_key
from snakepit.worker._calls._step_writes import StoredWrites
from snakepit.worker._jobs import _collector, _former_records, _hazards
from snakepit.worker._jobs._step_results import ASYNC_STREAM, STREAM, Part, stream_kind
from snakepit.worker._jobs._step_retries import Retries
from snakepit.worker._jobs._step_shield import survive_siblings
from snakepit.worker._jobs._step_timeouts import call_on_thread
from snakepit.worker._jobs._step_values import StepValues

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

F = TypeVar("F", bound=Callable[..., Any])

NAME_BYTES_MAX = 256
_END: Final = object()
# By their wrappers. An attribute would also mark the functions of other decorators, which copy attributes.
SYNC_STEPS: Final[weakref.WeakKeyDictionary[Callable[..., Any], Step]] = weakref.WeakKeyDictionary()


@overload
def step(
    function: F,
    /,
    *,
    name: str = "",
    each_call: bool | None = None,
    retries: int | None = None,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    ignore: Sequence[str] = (),
) -> F: ...
@overload
def step(
    *,
    name: str = "",
    each_call: bool | None = None,
    retries: int | None = None,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    ignore: Sequence[str] = (),
) -> Callable[[F], F]: ...
def step(
    function: Any = None,
    /,
    *,
    name: str = "",
    each_call: bool | None = None,
    retries: int | None = None,
    retry_delay_s: float | timedelta | None = None,
    timeout_s: float | timedelta | None = None,
    ignore: Sequence[str] = (),
) -> Any:
    """Store the results of a function or generator in the current job, so that later attempts replay them.

    A result is keyed by the function's arguments and by `name`, which defaults to the function's module and
    qualified name. An object can't be part of the key, so a method must be bound and have a name, as in
    ``step(gpt.ask, name="gpt")``. The function must not change its arguments. Outside a job, it always runs.

    Every call runs, and has its own result and its own ``current_job().idempotency_key``. With
    ``each_call=False``, a repeated call with equal arguments gets the first call's result instead.

    The caller gets what the function returned, in the first run and in every replay: equal, and of the same
    types. Secrets and excluded or private fields aren't stored, so reading one raises Invalid, unless its
    class rebuilds it. If you omit `each_call`, a result that doesn't have the function's return type is
    converted to it, such as a dict to a model, and a violated constraint raises Invalid.

    The items of a generator, or of a stream that the function returns, are passed on as they come, and stored
    after the last one. Nothing is stored if the function raises an exception, or if the tool has noticed a
    stop meanwhile.

    A replay repeats the step's changes to the tool's transaction. If a variable that the transaction had read
    has changed since, the step runs again instead.

    In a workflow, every call runs once, even with ``each_call=False``, and its exception is stored too. Its
    session writes commit with its result. A `SecretStr` in its arguments is neither stored nor compared.

    - `retries`, `retry_delay_s`: they default to those of the job. Outside a workflow, the job keeps its slot
      between tries, and its own retries apply after the last one. A try's session writes then stay, so one
      that has added, appended, updated or submitted in the tool's transaction fails the attempt instead.
    - `timeout_s`: fail a try with `TimeoutError`. An async step is cancelled. A sync one runs on another
      thread, which is abandoned: it can no longer write to the session, but its effect may happen.
    - `ignore`: parameters that may differ in a replay, such as a prompt or a client. They aren't stored.
      Never ignore one that tells a job's calls apart, or one call can get another's result. With
      ``each_call=False``, only those that have no JSON, such as a client, are ignored outside a workflow.
    """
    if function is None:
        return functools.partial(
            step,
            name=name,
            each_call=each_call,
            retries=retries,
            retry_delay_s=retry_delay_s,
            timeout_s=timeout_s,
            ignore=ignore,
        )
    return wrap_step(
        Step(function, name, each_call, retries, retry_delay_s, timeout_s=timeout_s, ignore=ignore)
    )


def wrap_step(definition: Step) -> Any:
    """The function that runs or replays a step."""
    function = definition.function

    def run(*positional: Any, **named: Any) -> Any:
        _collector.refuse(definition.name)
        if (body := workflow_body.get()) is not None:
            return body.call_step(definition, positional, named)
        _assignments.forget_reads()
        if definition.is_plain_call(positional, named):
            with definition.nested(positional, named):
                return function(*positional, **named)
        return _Call(definition, positional, named).run()

    def run_generator(*positional: Any, **named: Any) -> Generator[Any, None, Any]:
        return (yield from run(*positional, **named))

    async def run_async(*positional: Any, **named: Any) -> Any:
        _collector.refuse(definition.name)
        if (body := workflow_body.get()) is not None:
            return await body.call_step_async(definition, positional, named)
        _assignments.forget_reads()
        if definition.is_plain_call(positional, named):
            with definition.nested(positional, named):
                value = function(*positional, **named)
                return await value if inspect.isawaitable(value) else value
        return await _Call(definition, positional, named).run_async()

    async def run_async_generator(*positional: Any, **named: Any) -> AsyncIterator[Any]:
        async with contextlib.aclosing(await run_async(*positional, **named)) as items:
            async for item in items:
                yield item

    wrap, plain = functools.wraps(function), inspect.unwrap(function)
    if definition.is_async:
        return wrap(run_async)
    if inspect.isasyncgenfunction(plain):
        return wrap(run_async_generator)
    SYNC_STEPS[run] = definition
    return wrap(run_generator if inspect.isgeneratorfunction(plain) else run)


class Step:
    """A function that can be a step, with its options."""

    def __init__(
        self,
        function: Callable[..., Any],
        name: str,
        each_call: bool | None,
        retries: int | None,
        retry_delay_s: float | timedelta | None,
        *,
        timeout_s: float | timedelta | None,
        ignore: Sequence[str],
    ) -> None:
        if not callable(function):
            raise Invalid(f"step got {function!r}, not a function", hint='write @step or @step(name="…")')
        own_name = getattr(function, "__qualname__", "<lambda>")
        if not name and own_name.endswith("<lambda>"):
            raise Invalid(f"the step {function!r} has no name", hint='use step(function, name="…")')
        self.function, self.each_call = function, each_call
        self.name = name or f"{function.__module__}.{own_name}"
        if len(self.name.encode()) > NAME_BYTES_MAX:
            raise Invalid(
                f"the name of a step has at most {NAME_BYTES_MAX} bytes", hint="pass a shorter name"
            )
        parameters = signature_of(function).parameters
        first = next(iter(parameters), "")
        if first in BOUND or (inspect.ismethod(function) and not name):
            raise Invalid(
                f"the step {self.name} is a method, so different objects would share its results",
                hint='use a function, or name the step of each object: step(gpt.ask, name="gpt")',
            )
        self.values = StepValues(function, self.name, converts=each_call is None)
        # Workflows leave out the module, so that a step can move.
        self.short_name = name or own_name.rpartition(".")[2]
        plain = inspect.unwrap(function)
        # The steps of integrations have distinct names, and only pass on the key of a workflow's step.
        self._is_own = str(getattr(function, "__module__", "")).startswith("snakepit.")
        self.origin = None if self._is_own else _origin(plain)
        # SDKs often wrap their async methods in sync decorators.
        self.is_async = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(plain)
        self.is_generator = inspect.isgeneratorfunction(plain) or inspect.isasyncgenfunction(plain)
        self.retries = None if retries is None else to_count("retries", retries)
        self.retry_delay_ms = None if retry_delay_s is None else to_ms("retry_delay_s", retry_delay_s)
        self.timeout_s = None if timeout_s is None else to_ms("timeout_s", timeout_s, above_zero=True) / 1000
        self.ignored = (ignore,) if isinstance(ignore, str) else tuple(ignore)
        for ignored in self.ignored:
            if ignored not in parameters:
                raise Invalid(
                    f"the step {self.name} has no parameter {ignored!r} to ignore",
                    hint=f"its parameters are: {', '.join(parameters)}",
                )
        # For jobs that aren't workflows.
        self.values_without_ignored = self.values
        if self.ignored and each_call is False:
            # Calls that share a result must not differ in a prompt.
            self.values_without_ignored = StepValues(
                function, self.name, converts=False, optional=self.ignored
            )
        elif self.ignored:
            self.values_without_ignored = StepValues(
                function, self.name, converts=each_call is None, ignored=self.ignored
            )

    def nested(
        self, positional: tuple[Any, ...], named: dict[str, Any]
    ) -> contextlib.AbstractContextManager[None]:
        """The scope of a plain call. In a workflow's step, any argument is allowed."""

        def digest() -> bytes:
            names = signature_of(self.function).parameters
            values = StepValues(
                self.function, self.short_name, converts=True, ignored=self.ignored, optional=names
            )
            return values.digest(positional, named)

        return _nested_calls.inside(self.short_name, None if self._is_own else digest)

    def is_plain_call(self, positional: tuple[Any, ...], named: dict[str, Any]) -> bool:
        """Whether a call is inside a workflow's step, or outside any job with arguments that have no key."""
        if workflow_step.get() is not None:
            return True
        has_no_key = bool(self.ignored) or any(map(is_secret, (*positional, *named.values())))
        return has_no_key and _job_call(self.name) is None

    def changed_argument(self) -> Invalid:
        """The error for a run that has changed one of its arguments."""
        message = f"an argument of the step {self.name} changed while it ran, which a replay would skip"
        return mark_final(Invalid(message, hint="return the new value instead, or pass the step a copy"))


class _Call:
    """One call of a step. Outside a job, it converts and checks the same, but sends no requests."""

    def __init__(self, step: Step, positional: tuple[Any, ...], named: dict[str, Any]) -> None:
        self._step = step
        self._positional, self._named = positional, named
        self._job = _job_call(step.name)
        self._runs = StepRuns() if self._job is None else self._job.steps
        # Jobs without `safe_defaults` have stored their steps without regard to the options.
        has_options = self._job is not None and self._runs.safe_defaults
        self._timeout_s = step.timeout_s if has_options else None
        has_retries = (step.retries, step.retry_delay_ms) != (None, None)
        if self._job is not None and step.is_generator and (has_retries or step.timeout_s is not None):
            self._timeout_s = None
            warn_once(
                f"retries and timeout_s have no effect on the generator step {step.name}; "
                "hint: return a list, or set retries and idle_timeout_s on the @durable tool"
            )
        self._values = step.values_without_ignored if has_options else step.values
        self._digest = self._values.digest(positional, named)
        self._each_call = self._runs.safe_defaults if step.each_call is None else step.each_call
        self._run = self._runs.begin(
            self._digest, each_call=self._each_call, name=step.name, origin=step.origin
        )
        self._retries: Retries | None = None
        if self._job is not None and has_options and has_retries:
            self._retries = Retries(self._job, self._run, step.retries, step.retry_delay_ms)
        self._cuts = self._count_cuts()
        # A result with operations is stored under keys of its own, so that it is never replayed without them.
        self._writes_key = _next_key(self._run.key)
        # The stored operations that the replay has yet to apply.
        self._batches: Iterator[list[Operation]] = iter(())

    def run(self) -> Any:
        with self._runs.inside(self._run):
            if (stored := self._send(self._find(is_async=False))) is not None:
                return self._replay(stored)
            value = self._call_function()
            if isinstance(value, Iterator | AsyncIterator):
                return self._record(value) if isinstance(value, Iterator) else self._record_async(value)
            result, value = self._values.results.encode(value)
            earlier = self._send(self._store(result))
            return value if earlier is None else self._replay(earlier)

    async def run_async(self) -> Any:
        if self._job is None:
            return await self._run_async()
        async with survive_siblings(self._runs, self._run):
            return await self._run_async()

    async def _run_async(self) -> Any:
        with self._runs.inside(self._run):
            if self._runs.stored.knows_all_keys:
                # Even without a lookup, a pending cancellation must arrive before the step has an effect.
                # That of a task group or an expired timer takes two iterations of the loop.
                await asyncio.sleep(0)
                await asyncio.sleep(0)
            if (stored := await self._send_async(self._find(is_async=True))) is not None:
                return self._replay(stored)
            value = await self._call_function_async()
            if isinstance(value, Iterator | AsyncIterator):
                return self._record_async(value) if isinstance(value, AsyncIterator) else self._record(value)
            result, value = self._values.results.encode(value)
            earlier = await self._send_async(self._store(result))
            return value if earlier is None else self._replay(earlier)

    def _call_function(self) -> Any:
        call = functools.partial(self._step.function, *self._positional, **self._named)
        while True:
            try:
                if self._timeout_s is None:
                    return call()
                return call_on_thread(call, self._timeout_s, self._timeout_error())
            except Exception as error:
                if self._retries is None or not self._retries.pause(error):
                    with contextlib.suppress(SnakepitError):
                        self._send(self._runs.record_end(self._run, has_failed=True))
                    raise
            self._send(self._begin_next_try())

    async def _call_function_async(self) -> Any:
        while True:
            try:
                return await self._try_async()
            except Exception as error:
                if self._retries is None or not await self._retries.pause_async(error):
                    with contextlib.suppress(SnakepitError):
                        await self._send_async(self._runs.record_end(self._run, has_failed=True))
                    raise
            await self._send_async(self._begin_next_try())

    async def _try_async(self) -> Any:
        timeout = None if self._timeout_s is None else asyncio.timeout(self._timeout_s)
        try:
            async with timeout or contextlib.nullcontext():
                value = self._step.function(*self._positional, **self._named)
                return await value if inspect.isawaitable(value) else value
        except TimeoutError as error:
            if timeout is None or not timeout.expired():
                raise
            raise self._timeout_error() from error

    def _timeout_error(self) -> TimeoutError:
        return TimeoutError(f"the step {self._step.name} has exceeded its timeout of {self._timeout_s:g} s")

    def _begin_next_try(self) -> Steps[pb.StepResult | None]:
        """A lookup fails if the attempt has ended during a pause."""
        self._run.children = Calls()
        self._runs.stored.require_lookup()
        return self._runs.stored.get(self._run.key)

    def _record(self, items: Iterator[Any]) -> Generator[Any, None, Any]:
        parts: list[Part] = []
        try:
            while True:
                self._run.writes.batches.append([])
                with self._runs.inside(self._run):
                    try:
                        item = next(items)
                    except StopIteration as end:
                        stream, returned = self._stream(STREAM, parts, end.value)
                        self._send(self._store(stream))
                        return returned
                    part, item = self._values.results.encode_item(item)
                    parts.append(part)
                yield item
        finally:
            close(items)

    async def _record_async(self, items: AsyncIterator[Any]) -> AsyncGenerator[Any, None]:
        parts: list[Part] = []
        try:
            while True:
                self._run.writes.batches.append([])
                with self._runs.inside(self._run):
                    if (item := await anext(items, _END)) is _END:
                        await self._send_async(self._store(self._stream(ASYNC_STREAM, parts, None)[0]))
                        return
                    part, item = self._values.results.encode_item(item)
                    parts.append(part)
                yield item
        finally:
            await close_async(items)

    def _stream(self, kind: str, items: list[Part], returned: object) -> tuple[pb.StepResult, Any]:
        part, returned = self._values.results.encode_item(returned)
        return self._values.results.encode_stream(kind, items, part), returned

    # --- replaying ---

    def _find(self, *, is_async: bool) -> Steps[pb.StepResult | None]:
        """The stored result that stands for this call, if there is one."""
        if self._job is not None and not _is_running(self._job):
            self._runs.stored.require_lookup()
        stored = yield from self._find_key(self._run.key, is_async=is_async)
        if stored is None and self._runs.stored.has_earlier_steps:
            stored = yield from self._find_former(is_async=is_async)
        if stored is not None:
            yield from self._note_finished(is_replayed=True)
        elif self._job is not None:
            yield from _hazards.before_step(self._job)
        return stored

    def _find_former(self, *, is_async: bool) -> Steps[pb.StepResult | None]:
        """The result that an earlier version of the step, or of the worker, has stored for this call."""
        step, run, call = self._step, self._run, (self._positional, self._named)
        digests = [self._digest, *self._values.shorter_digests(*call)]
        # Keys of first calls, from before the step ignored arguments or its key had today's form.
        others: list[bytes] = []
        if self._values is not step.values:
            with contextlib.suppress(Invalid):
                others.append(step.values.digest(*call))
        self._runs.set_former_keys(run, digests + others, each_call=self._each_call)
        if step.each_call is None:
            others += _former_records.digests(self._values, *call) - {self._digest}
        if self._runs.safe_defaults and not step.each_call and run.parent is not None and run.number == 1:
            # A nested call has another key if it shares its result. A step can gain `each_call=False`, and
            # workers of 0.10.0 store shared results for steps without that option.
            others.append(self._digest if self._each_call else nested_key(run.parent.key, self._digest))
        for key in dict.fromkeys([*run.former_keys, *others]):
            if self._each_call and self._runs.is_taken(key):
                continue
            stored = yield from self._find_key(key, is_async=is_async)
            if stored is not None and (not self._each_call or self._runs.claim(key)):
                return stored
        return None

    def _find_key(self, key: bytes, *, is_async: bool) -> Steps[pb.StepResult | None]:
        stored = yield from _step_sources.load(self._runs, key)
        if stored is None and self._runs.transaction is not None:
            stored = yield from self._find_with_writes(key, is_async=is_async)
        if stored is not None:
            self._run.siblings.add(key)
        return stored

    def _find_with_writes(self, key: bytes, *, is_async: bool) -> Steps[pb.StepResult | None]:
        """Results can't be replaced, so each rerun of a step has added its own under the next key."""
        runs: list[StoredWrites] = []
        writes_key = _next_key(key)
        while (stored := (yield from _step_sources.load(self._runs, writes_key))) is not None:
            runs.append(StoredWrites(stored))
            writes_key = _next_key(writes_key)
        if key == self._run.key:
            self._writes_key = writes_key
        for writes in reversed(runs):
            is_current = yield from self._is_current(writes, is_async=is_async)
            if key in self._runs.applied:
                return writes.result
            if is_current and writes.fits(self._draft) and self._runs.applied.isdisjoint(writes.authors):
                self._runs.note_applied(writes.authors)
                for name in writes.bases:
                    self._runs.note_read(name)
                self._batches = iter(writes.batches)
                return writes.result
        if runs:
            self._warn(
                "changes its tool's transaction and runs again, because what that had read has changed"
            )
        return None

    def _is_current(self, writes: StoredWrites, *, is_async: bool) -> Steps[bool]:
        """Repeat the transaction's reads, so that its commit also fails if they change from now on."""
        transaction = self._runs.transaction
        reads = self._draft.snapshot.matches(writes.versions)
        if transaction is not None and (is_async or isinstance(transaction, Transaction)):
            return bool((yield Apply(transaction._read, reads)))
        # A sync step can't await the lock of an async transaction.
        return (yield from reads)

    def _replay(self, stored: pb.StepResult) -> Any:
        value, kind = self._values.results.read(stored), stream_kind(stored)
        self._apply_batch()
        if kind == ASYNC_STREAM:
            return _async_items(self._replay_items(*value))
        return self._replay_items(*value) if kind == STREAM else value

    def _replay_items(self, items: list[Any], returned: object) -> Generator[Any, None, Any]:
        for item in items:
            self._apply_batch()
            yield item
        self._apply_batch()
        return returned

    def _apply_batch(self) -> None:
        for operation in next(self._batches, ()):
            self._draft.apply(operation)

    # --- storing ---

    def _store(self, result: pb.StepResult) -> Steps[pb.StepResult | None] | None:
        """The requests that store a result, if a replay can stand for this run."""
        may_change = self._values.may_change(self._positional, self._named)
        if may_change and self._values.digest(self._positional, self._named) != self._digest:
            raise self._step.changed_argument()
        if self._run.is_unstorable or self._run.is_suspended or self._count_cuts() != self._cuts:
            return None
        return self._put_with_writes(result) if any(self._run.writes.batches) else self._put(result)

    def _put(self, result: pb.StepResult) -> Steps[pb.StepResult | None]:
        """Returns the result of a concurrent call, if that was first."""
        sources = _step_sources.of_result(self._run, result)
        existed = yield from self._runs.stored.put(self._run.key, self._step.name, result, sources=sources)
        yield from self._note_finished(is_replayed=False)
        return (yield from _step_sources.load(self._runs, self._run.key)) if existed else None

    def _put_with_writes(self, result: pb.StepResult) -> Steps[None]:
        self._runs.note_applied([self._run.key])
        try:
            packed = self._run.writes.pack(result, self._draft)
            sources = _step_sources.of_result(self._run, packed)
            yield from self._runs.stored.put(self._writes_key, self._step.name, packed, sources=sources)
            yield from self._note_finished(is_replayed=False)
        except (Invalid, Exhausted):
            # The commit may still fit, so this is no reason to fail the job.
            self._warn(
                "exceeds a limit for steps with its changes, so it is not stored and runs in every attempt"
            )

    def _note_finished(self, *, is_replayed: bool) -> Steps[None]:
        self._runs.trail.finished.setdefault(self._run.key, (self._step.name, is_replayed))
        yield from self._runs.record_end(self._run, has_failed=False) or ()

    def _warn(self, problem: str) -> None:
        hint = "move side effects that must not be repeated into a step of their own"
        warn_once(f"the step {self._step.name} {problem}; hint: {hint}")

    @property
    def _draft(self) -> Draft:
        assert self._runs.transaction is not None  # noqa: S101
        return self._runs.transaction.draft

    def _send(self, requests: Steps[Any] | None) -> Any:
        if self._job is None or requests is None:
            return None
        with self._values.final_errors:
            return self._job.callbacks.session(self._job)._sender.run(requests)

    async def _send_async(self, requests: Steps[Any] | None) -> Any:
        if self._job is None or requests is None:
            return None
        with self._values.final_errors:
            return await self._job.callbacks.async_session(self._job)._sender.run(requests)

    def _count_cuts(self) -> int:
        """If this grows during a step, a stop may have cut its result short."""
        return 0 if self._job is None or self._job.stop_request is None else self._job.stop_request.cuts


def _origin(function: Callable[..., Any]) -> Origin:
    captured: list[object] = []
    if isinstance(function, functools.partial):
        captured += function.args
        for name, value in sorted(function.keywords.items()):
            captured += (name, value)
        function = function.func
    for cell in getattr(function, "__closure__", None) or ():
        # The variable may not be assigned yet.
        with contextlib.suppress(ValueError):
            captured.append(cell.cell_contents)
    code = getattr(function, "__code__", type(function))
    return Origin(code, tuple(it for it in captured if type(it) in SCALARS))


def _is_running(call: Invocation) -> bool:
    return bool(call.thread) and call.stop_reason is None and call.requested_stop is None


def _next_key(key: bytes) -> bytes:
    return hashlib.sha256(key + b"writes").digest()


async def _async_items(items: Iterator[Any]) -> AsyncGenerator[Any, None]:
    for item in items:
        yield item


def _job_call(name: str) -> Invocation | None:
    """The running call, if it is a job."""
    call = current.get()
    is_stray = call is None and threading.current_thread() is not threading.main_thread()
    if (is_stray and workflow_hosts) or (call is not None and cast("Invocation", call).entry.is_workflow):
        problem = (
            f"the step {name} did not run, because it can't be recorded in this thread, hook or transaction"
        )
        raise mark_final(
            Refused(problem, hint="call it from the tool's own function, or call a plain function")
        )
    if is_stray and runs_jobs.is_set():
        warn_once(
            f"the step {name} stores no result, because its thread has no job; hint: in a job, run it with "
            "asyncio.to_thread, or with executor.submit(contextvars.copy_context().run, function, ...)"
        )
    return None if call is None or call.job is None else cast("Invocation", call)
