"""Waits for a stream, a result or a context manager until the current job is asked to stop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import threading
from collections import abc
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, overload

from snakepit import _threads
from snakepit._running import StopRequest, current, workflow_body, workflow_step
from snakepit._tools import _django
from snakepit._tools._hang_up import Abandoned, hang_up, stop_scope, streams_in, watch
from snakepit._tools._interruptible import InterruptibleReader

T = TypeVar("T")


@overload
def until_stopped(  # type: ignore[overload-overlap]
    stream: AsyncIterable[T] | Awaitable[AsyncIterable[T]], /
) -> AsyncIterator[T]: ...
@overload
def until_stopped(stream: Iterable[T], /) -> Iterator[T]: ...
@overload
def until_stopped(stream: Awaitable[T], /) -> Awaitable[T | None]: ...
@overload
def until_stopped(stream: AbstractAsyncContextManager[T], /) -> AbstractAsyncContextManager[T]: ...
@overload
def until_stopped(stream: AbstractContextManager[T], /) -> AbstractContextManager[T]: ...
@overload
def until_stopped(stream: Callable[[], T], /) -> T | None: ...
def until_stopped(stream: Any, /) -> Any:
    """Wait for a stream, a result or a context manager, until `Job.stop` is called for the current job.

    A stop ends the wait without an exception, so the tool carries on and commits as usual. Outside a job,
    nothing is interrupted. In a workflow, use it inside a step. Steps that begin once the workflow has
    noticed the stop aren't interrupted, so its cleanup runs in full.

    - `for` or `async for` over an iterable: a stop ends the loop. The stream is closed either way.
      `async for` also takes an awaitable that returns one, such as a request that you haven't awaited yet.
    - `await` with any awaitable: a stop cancels it, and the result is None.
    - `with` or `async with` and a context manager: a stop ends loops over its value and that value's
      streams. If it interrupts the entry or a method of the value, the rest of the block is skipped.
    - A function without arguments is called: after a stop, the result is None.

    In a job, sync code runs on a separate thread, which a stop abandons, unless the tool is
    `thread_sensitive`.
    """
    is_async = isinstance(stream, AsyncIterable | AbstractAsyncContextManager) or inspect.isawaitable(stream)
    if is_async and isinstance(stream, Iterable | AbstractContextManager):
        # Some libraries have one class for both kinds of code.
        is_async = asyncio._get_running_loop() is not None
    # A replay of a workflow's own function wouldn't be cut at the same point.
    call = None if workflow_body.get() else workflow_step.get() or current.get()
    request = None if call is None else call.stop_request
    if is_async and isinstance(stream, AsyncIterable):
        return _read_async(stream, request or StopRequest())
    if is_async and inspect.isawaitable(stream):
        return _Pending(stream, request or StopRequest())
    if is_async and not isinstance(stream, Iterable):
        return _enter_async(stream)
    if isinstance(stream, Iterable) or not (callable(stream) or isinstance(stream, AbstractContextManager)):
        return _read(stream) if request is None else read_until(stream, request)
    return _enter(stream) if isinstance(stream, AbstractContextManager) else _call(stream, None)


class _Pending(abc.AsyncGenerator[Any, None]):
    """An awaitable. Only its use tells whether the caller wants its result, or the items of that."""

    def __init__(self, awaitable: Any, request: StopRequest) -> None:
        self._awaitable = awaitable
        self._items = _read_async(awaitable, request)

    def __await__(self) -> abc.Generator[Any, None, Any]:
        return _wait(self._awaitable, None).__await__()

    def __aiter__(self) -> AsyncIterator[Any]:
        return self._items

    def asend(self, value: None) -> Any:
        return self._items.asend(value)

    def athrow(self, *error: Any) -> Any:
        return self._items.athrow(*error)

    def aclose(self) -> Any:
        return self._items.aclose()


async def _wait(awaitable: Awaitable[Any], default: object) -> Any:
    async def once() -> AsyncIterator[Any]:
        yield await awaitable

    results = [result async for result in until_stopped(once())]
    # After an earlier stop, nothing has awaited it.
    if inspect.iscoroutine(awaitable):
        awaitable.close()
    elif asyncio.isfuture(awaitable):
        awaitable.cancel()
    return results[0] if results else default


def _call(function: Callable[[], Any], default: object) -> Any:
    returned: list[Any] = []
    results: list[Any] = []

    def once() -> Iterator[Any]:
        returned.append(function())
        try:
            yield returned[0]
        finally:
            # Nobody else would close a stream that has arrived after the stop.
            for stream in () if results else streams_in(returned[0]):
                close(stream)

    results.extend(until_stopped(once()))
    return results[0] if results else default


class _Stopped(BaseException):
    """Leaves the block of a context manager. The class also stands for the result that a stop prevented."""


@contextlib.asynccontextmanager
async def _enter_async(manager: AbstractAsyncContextManager[Any]) -> AsyncIterator[Any]:
    async def inside() -> AsyncIterator[Any]:
        async with manager as value:
            yield value

    entered: Any = until_stopped(inside())
    async with contextlib.aclosing(entered):
        with contextlib.suppress(_Stopped):
            yield _Entered(await anext(entered, _Stopped), is_async=True)
            await anext(entered, None)


@contextlib.contextmanager
def _enter(manager: AbstractContextManager[Any]) -> Iterator[Any]:
    def inside() -> Iterator[Any]:
        with manager as value:
            yield value

    entered: Any = until_stopped(inside())
    with contextlib.closing(entered), contextlib.suppress(_Stopped):
        yield _Entered(next(entered, _Stopped), is_async=False)
        next(entered, None)


class _Entered:
    """A proxy for the value of a context manager, whose waits a stop interrupts.

    Cancelling the whole block would be simpler. But if the block yields, that could hit its consumer instead.
    """

    def __init__(self, value: Any, *, is_async: bool) -> None:
        self.__value = value
        self.__is_async = is_async

    def __iter__(self) -> Any:
        return until_stopped(iter(_or_leave(self.__value)))

    def __aiter__(self) -> Any:
        return until_stopped(aiter(_or_leave(self.__value)))

    def __getattr__(self, name: str) -> Any:
        member = getattr(_or_leave(self.__value), name)

        def method(*positional: Any, **named: Any) -> Any:
            call = functools.partial(member, *positional, **named)
            return _interruptible(call() if self.__is_async else _or_leave(_call(call, _Stopped)))

        return method if inspect.ismethod(member) else _interruptible(member)


def _interruptible(value: Any) -> Any:
    async def wait() -> Any:
        return _or_leave(await _wait(value, _Stopped))

    if inspect.isawaitable(value):
        return wait()
    return until_stopped(value) if isinstance(value, Iterator | AsyncIterator) else value


def _or_leave(value: Any) -> Any:
    if value is _Stopped:
        raise _Stopped
    return value


async def _read_async(stream: Any, request: StopRequest) -> abc.AsyncGenerator[Any, None]:
    loop = asyncio.get_running_loop()
    items: Any = None
    # The task that is waiting for an item, and the one that a stop has cancelled. `asyncio.timeout` does the
    # same, but takes longer than all other work for an item.
    waiting: asyncio.Task[Any] | None = None
    interrupted: asyncio.Task[Any] | None = None

    def interrupt() -> None:
        nonlocal interrupted
        if waiting is not None and interrupted is None:
            interrupted = waiting
            waiting.cancel()

    def listener() -> None:
        # The tool may have made its own loop, and closed it.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(interrupt)

    request.listeners.append(listener)
    try:
        while not request.is_set:
            waiting = asyncio.current_task(loop)
            earlier_cancels = 0 if waiting is None else waiting.cancelling()
            scope = stop_scope.set(request)
            try:
                if items is None:
                    stream = stream if isinstance(stream, AsyncIterable) else await stream
                    items = aiter(stream)
                item = await anext(items)
            except (StopAsyncIteration, Abandoned):
                return
            except asyncio.CancelledError:
                if interrupted is None or interrupted.cancelling() > earlier_cancels + 1:
                    raise
                return
            except Exception:
                # A library may turn the cancellation into an error of its own.
                if interrupted is None:
                    raise
                return
            finally:
                waiting = None
                # The garbage collector closes a pending coroutine in another context.
                with contextlib.suppress(ValueError):
                    stop_scope.reset(scope)
                if interrupted is not None:
                    interrupted.uncancel()
            yield item
    finally:
        request.listeners.remove(listener)
        request.note_cut()
        for part in (stream,) if items is stream else (items, stream):
            await close_async(part)


async def close_async(stream: Any) -> None:
    """Close an async stream. If that fails, it must not cost the job its result."""
    with contextlib.suppress(Exception):
        closing = stream.aclose() if hasattr(stream, "aclose") else stream.close()
        if inspect.isawaitable(closing):
            await closing


def _read(stream: Iterable[T]) -> Iterator[T]:
    try:
        yield from stream
    finally:
        close(stream)


def _read_stoppable(stream: Iterable[T], request: StopRequest) -> Iterator[T]:
    """Like `_read`, but a stop also closes the provider's stream inside a generator."""
    items = _read(stream)
    try:
        while True:
            scope = stop_scope.set(request)
            try:
                item = next(items)
            except StopIteration:
                return
            except (Abandoned, Exception):
                # A library may turn the stop into an error of its own.
                if request.is_set:
                    return
                raise
            finally:
                stop_scope.reset(scope)
            yield item
    finally:
        for part in (items, *(streams_in(items) if request.is_set else ())):
            close(part)


def read_until(stream: Iterable[T], request: StopRequest, timeout_s: float | None = None) -> Iterator[T]:
    """Read a blocking stream until the request is set. An item that takes longer than `timeout_s` sets it."""
    call: Any = current.get()
    # Code that the tool has already moved to another thread doesn't depend on the tool's own.
    must_stay = getattr(call, "thread_sensitive", False) and call.thread == threading.get_ident()
    read = _read_in_place if must_stay else _read_on_thread
    return read(stream, request, timeout_s)


def _read_in_place(stream: Iterable[T], request: StopRequest, timeout_s: float | None) -> Iterator[T]:
    try:
        yield from InterruptibleReader(request, timeout_s).read(_read_stoppable(stream, request))
    finally:
        close(stream)


def _read_on_thread(stream: Iterable[T], request: StopRequest, timeout_s: float | None) -> Iterator[T]:
    """Read one item at a time on another thread, which can be abandoned wherever it blocks."""
    items = _read_stoppable(stream, request)
    wanted: SimpleQueue[bool] = SimpleQueue()
    # None stands for the stop.
    received: SimpleQueue[tuple[T] | BaseException | None] = SimpleQueue()

    def serve() -> None:
        try:
            while wanted.get():
                received.put((next(items),))
        except BaseException as error:
            received.put(error)
        _close_on_thread(items)

    def listener() -> None:
        received.put(None)

    def abandon() -> None:
        # After a timeout, a step would take the stream's early end for its real one, and store it.
        is_stopped = timeout_s is None and request.is_set
        if is_stopped:
            hang_up(reader)
        # The reader closes a generator itself, along with the streams in it.
        if not inspect.isgenerator(stream) or inspect.getgeneratorstate(stream) == inspect.GEN_CREATED:
            _close_on_thread(stream)
        if is_stopped:
            watch(reader)

    reader = _threads.start("reader", contextvars.copy_context().run, serve)
    request.listeners.append(listener)
    result: tuple[T] | BaseException | None = None
    try:
        while not request.is_set:
            result = None
            wanted.put(True)
            try:
                result = received.get(timeout=timeout_s)
            except Empty:
                request.set()
            if isinstance(result, tuple):
                yield result[0]
            elif isinstance(result, BaseException) and not isinstance(result, StopIteration):
                raise result
            else:
                return
    finally:
        request.listeners.remove(listener)
        request.note_cut()
        wanted.put(False)
        if result is None:
            # The reader may be blocked. Closing its connection can end that, but can also block.
            _threads.start("closer", contextvars.copy_context().run, abandon)
        else:
            reader.join()


def _close_on_thread(stream: Any) -> None:
    """Close a stream as the last act of a helper thread. No caller is left to receive an exception."""
    with contextlib.suppress(BaseException):
        stream.close()
    _django.close_connections(keep_reusable=False)


def close(stream: Any) -> None:
    """Close a stream. It may have no such method, or be a generator that is running on another thread."""
    with contextlib.suppress(Exception):
        stream.close()
