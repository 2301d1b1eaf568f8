"""The `step` decorator. Its requests bypass the transaction of an atomic tool, so they cause no conflicts."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast, overload

from snakepit._client._scope import CLUSTER_SCOPE, Call
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import current, runs_jobs, warn_once
from snakepit._tools._annotations import signature_of
from snakepit._tools._callables import BOUND
from snakepit._tools._durable import mark_final
from snakepit._tools._until_stopped import close, close_async
from snakepit._transport import _methods
from snakepit.errors import Invalid
from snakepit.worker._calls._step_runs import StepRuns
from snakepit.worker._jobs._step_values import ASYNC_STREAM, STREAM, StepValues, pack

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

F = TypeVar("F", bound=Callable[..., Any])

NAME_BYTES_MAX = 256
_END: Final = object()


@overload
def step(function: F, /, *, name: str = "", each_call: bool | None = None) -> F: ...
@overload
def step(*, name: str = "", each_call: bool | None = None) -> Callable[[F], F]: ...
def step(function: Any = None, /, *, name: str = "", each_call: bool | None = None) -> Any:
    """Store the results of a function or generator in the current job, so that later attempts replay them.

    A result is keyed by the function's arguments and by `name`, which defaults to the function's module and
    qualified name. An object can't be part of the key, so a method must be bound and have a name, as in
    ``step(gpt.ask, name="gpt")``. The function must not change its arguments. Outside a job, it always runs.

    With ``each_call=True``, a repeated call with equal arguments runs too, and has its own result. With
    False, it gets the first call's result. The default is like False, but logs a warning when that happens.

    A replay returns an equal value, including the objects of model SDKs, dataclasses and pydantic models. If
    you omit `each_call`, the result is converted to the function's return type where possible, even on the
    first run. Without an annotation, you then get plain lists and dicts.

    The items of a generator, or of a stream that the function returns, are passed on as they come, and stored
    after the last one. Nothing is stored if the function raises an exception, changes the tool's transaction,
    or if the tool has noticed a stop meanwhile.
    """
    if function is None:
        return functools.partial(step, name=name, each_call=each_call)
    new_call = functools.partial(_Call, _Step(function, name, each_call))

    def run(*positional: Any, **named: Any) -> Any:
        return new_call(positional, named).run()

    def run_generator(*positional: Any, **named: Any) -> Generator[Any, None, Any]:
        return (yield from new_call(positional, named).run())

    async def run_async(*positional: Any, **named: Any) -> Any:
        return await new_call(positional, named).run_async()

    async def run_async_generator(*positional: Any, **named: Any) -> AsyncIterator[Any]:
        async with contextlib.aclosing(await new_call(positional, named).run_async()) as items:
            async for item in items:
                yield item

    # SDKs often wrap their async methods in sync decorators.
    wrap, plain = functools.wraps(function), inspect.unwrap(function)
    if inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(plain):
        return wrap(run_async)
    if inspect.isasyncgenfunction(plain):
        return wrap(run_async_generator)
    return wrap(run_generator if inspect.isgeneratorfunction(plain) else run)


class _Step:
    """A function that can be a step, with its options."""

    def __init__(self, function: Callable[..., Any], name: str, each_call: bool | None) -> None:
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
        first = next(iter(signature_of(function).parameters), "")
        if first in BOUND or (inspect.ismethod(function) and not name):
            raise Invalid(
                f"the step {self.name} is a method, so different objects would share its results",
                hint='use a function, or name the step of each object: step(gpt.ask, name="gpt")',
            )
        self.values = StepValues(function, self.name, converts=each_call is None)


class _Call:
    """One call of a step. Outside a job, it converts and checks the same, but sends no requests."""

    def __init__(self, step: _Step, positional: tuple[Any, ...], named: dict[str, Any]) -> None:
        self._step, self._values = step, step.values
        self._positional, self._named = positional, named
        self._digest = self._values.digest(positional, named)
        self._job = _job_call(step.name)
        self._runs = StepRuns() if self._job is None else self._job.steps
        self._run = self._runs.begin(self._digest, each_call=bool(step.each_call))
        self._cuts = self._count_cuts()

    def run(self) -> Any:
        with self._runs.inside(self._run):
            if (stored := self._send(self._get()) or self._send(self._get_old())) is not None:
                return self._replay(stored)
            value = self._step.function(*self._positional, **self._named)
            if isinstance(value, Iterator | AsyncIterator):
                return self._record(value) if isinstance(value, Iterator) else self._record_async(value)
            result, value = self._values.encode(value)
            if self._send(self._put(result)):
                return self._replay(self._send(self._get()) or result)
            return value

    async def run_async(self) -> Any:
        job = self._job
        if job is None or asyncio.current_task() is job.task:
            return await self._run_async()
        # It may be one of several in a task group, which cancels all of them when one fails.
        task = asyncio.create_task(self._run_async())
        # Otherwise asyncio could log the exception, which may quote a sealed session.
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            is_stopped = job.stop_reason or (job.stop_request and job.stop_request.is_set)
            if ((self._run.saw_failure or self._runs.wait) and not is_stopped) or not task.cancel():
                raise
        return await task

    async def _run_async(self) -> Any:
        with self._runs.inside(self._run):
            stored = await self._send_async(self._get()) or await self._send_async(self._get_old())
            if stored is not None:
                return self._replay(stored)
            value = self._step.function(*self._positional, **self._named)
            value = await value if inspect.isawaitable(value) else value
            if isinstance(value, Iterator | AsyncIterator):
                return self._record_async(value) if isinstance(value, AsyncIterator) else self._record(value)
            result, value = self._values.encode(value)
            if await self._send_async(self._put(result)):
                return self._replay(await self._send_async(self._get()) or result)
            return value

    def _record(self, items: Iterator[Any]) -> Generator[Any, None, Any]:
        snapshots: list[bytes] = []
        try:
            while True:
                with self._runs.inside(self._run):
                    try:
                        item = next(items)
                    except StopIteration as end:
                        self._send(self._put(self._stream(STREAM, snapshots, end.value)))
                        return end.value
                    snapshots.append(self._values.snapshot(item))
                yield item
        finally:
            close(items)

    async def _record_async(self, items: AsyncIterator[Any]) -> AsyncGenerator[Any, None]:
        snapshots: list[bytes] = []
        try:
            while True:
                with self._runs.inside(self._run):
                    if (item := await anext(items, _END)) is _END:
                        await self._send_async(self._put(self._stream(ASYNC_STREAM, snapshots, None)))
                        return
                    snapshots.append(self._values.snapshot(item))
                yield item
        finally:
            await close_async(items)

    def _stream(self, kind: str, items: list[bytes], returned: object) -> pb.StepResult:
        return pack(kind, b"[[%s],%s]" % (b",".join(items), self._values.snapshot(returned)))

    def _replay(self, stored: pb.StepResult) -> Any:
        if self._run.is_repeat and self._step.each_call is None:
            warn_once(
                f"the step {self._step.name} did not run again, because an earlier call had equal "
                "arguments; hint: pass each_call=True to run every call, or each_call=False to reuse results"
            )
        value, kind = self._values.read(stored), stored.value.type_url
        return _items(*value) if kind == STREAM else _async_items(value[0]) if kind == ASYNC_STREAM else value

    def _get_old(self) -> Call[pb.StepResult | None] | None:
        """Look for a result from a worker of 0.4.0, if its key differs."""
        if self._job is None or self._step.each_call is not None:
            return None
        key = self._values.digest(self._positional, self._named, is_exact=True)
        return None if key == self._digest else self._get(key)

    def _get(self, key: bytes = b"") -> Call[pb.StepResult | None]:
        request = pb.GetStepRequest(digest=key or self._run.key)
        return CLUSTER_SCOPE.call(
            _methods.GET_STEP, request, lambda it: it.result if it.HasField("result") else None
        )

    def _put(self, result: pb.StepResult) -> Call[bool] | None:
        """Store a result, if a replay can stand for this run. Returns whether a concurrent call was first."""
        name = self._step.name
        if self._values.digest(self._positional, self._named) != self._digest:
            message = f"an argument of the step {name} changed while it ran, which a replay would skip"
            raise mark_final(Invalid(message, hint="return the new value instead, or pass the step a copy"))
        if self._run.has_written:
            warn_once(
                f"the step {name} changes its tool's transaction, so it is not stored and runs in every "
                "attempt; hint: move side effects that must not be repeated into a step of their own"
            )
        if self._run.has_written or self._run.is_suspended or self._count_cuts() != self._cuts:
            return None
        request = pb.PutStepRequest(digest=self._run.key, step=name, result=result)
        return CLUSTER_SCOPE.call(_methods.PUT_STEP, request, lambda response: response.existed)

    def _send(self, request: Call[Any] | None) -> Any:
        if self._job is None or request is None:
            return None
        with self._values.final_errors():
            return self._job.callbacks.session(self._job)._sender.send(request)

    async def _send_async(self, request: Call[Any] | None) -> Any:
        if self._job is None or request is None:
            return None
        with self._values.final_errors():
            return await self._job.callbacks.async_session(self._job)._sender.send(request)

    def _count_cuts(self) -> int:
        """If this grows during a step, a stop may have cut its result short."""
        return 0 if self._job is None or self._job.stop_request is None else self._job.stop_request.cuts


def _items(items: list[Any], returned: object) -> Generator[Any, None, Any]:
    yield from items
    return returned


async def _async_items(items: list[Any]) -> AsyncGenerator[Any, None]:
    for item in items:
        yield item


def _job_call(name: str) -> Invocation | None:
    """The running call, if it is a job."""
    call = current.get()
    if call is None and runs_jobs.is_set() and threading.current_thread() is not threading.main_thread():
        warn_once(
            f"the step {name} stores no result, because its thread has no job; hint: in a job, run it with "
            "asyncio.to_thread, or with executor.submit(contextvars.copy_context().run, function, ...)"
        )
    return None if call is None or call.job is None else cast("Invocation", call)
