"""Iterates over a stream until the current job is asked to stop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import threading
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Iterable, Iterator
from queue import SimpleQueue
from typing import Any, TypeVar, overload

from snakepit._running import StopRequest, current

T = TypeVar("T")


@overload
def until_stopped(stream: AsyncIterable[T] | Awaitable[AsyncIterable[T]], /) -> AsyncIterator[T]: ...
@overload
def until_stopped(stream: Iterable[T], /) -> Iterator[T]: ...
def until_stopped(stream: Any, /) -> Any:
    """Iterate over a stream until it ends or `Job.stop` is called for the current job, and then close it.

    A stop ends the loop without an exception, even while it is waiting for an item, so the tool carries on
    and commits as usual. Outside a job, this just iterates.

    Use `async for` with an async iterable, or with an awaitable that returns one, such as a model request
    that you haven't awaited yet. In a job, a sync iterable is read on a separate thread.
    """
    call = current.get()
    request = None if call is None else call.stop_request
    is_async = isinstance(stream, AsyncIterable) or inspect.isawaitable(stream)
    if is_async and isinstance(stream, Iterable):
        # Some libraries have one class for both kinds of loops.
        is_async = asyncio._get_running_loop() is not None
    if is_async:
        return _read_async(stream, request or StopRequest())
    return _read(stream) if request is None else _read_on_thread(stream, request)


async def _read_async(stream: Any, request: StopRequest) -> AsyncIterator[Any]:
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
            try:
                if items is None:
                    stream = stream if isinstance(stream, AsyncIterable) else await stream
                    items = aiter(stream)
                item = await anext(items)
            except StopAsyncIteration:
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
                if interrupted is not None:
                    interrupted.uncancel()
            yield item
    finally:
        request.listeners.remove(listener)
        request.cuts += request.is_set
        for part in (stream,) if items is stream else (items, stream):
            # A stream that fails to close must not cost the job its result.
            with contextlib.suppress(Exception):
                closing = part.aclose() if hasattr(part, "aclose") else part.close()
                if inspect.isawaitable(closing):
                    await closing


def _read(stream: Iterable[T]) -> Iterator[T]:
    try:
        yield from stream
    finally:
        _close(stream)


def _read_on_thread(stream: Iterable[T], request: StopRequest) -> Iterator[T]:
    """Nothing can interrupt a blocking read, so another thread does it, one item at a time."""
    items = _read(stream)
    wanted: SimpleQueue[bool] = SimpleQueue()
    # None stands for the stop.
    received: SimpleQueue[tuple[T] | BaseException | None] = SimpleQueue()

    def serve() -> None:
        try:
            while wanted.get():
                received.put((next(items),))
        except BaseException as error:
            received.put(error)
        _close(items)

    def listener() -> None:
        received.put(None)

    reader = threading.Thread(target=contextvars.copy_context().run, args=(serve,), daemon=True)
    reader.start()
    request.listeners.append(listener)
    result: tuple[T] | BaseException | None = None
    try:
        while not request.is_set:
            result = None
            wanted.put(True)
            result = received.get()
            if isinstance(result, tuple):
                yield result[0]
            elif isinstance(result, BaseException) and not isinstance(result, StopIteration):
                raise result
            else:
                return
    finally:
        request.listeners.remove(listener)
        request.cuts += request.is_set
        wanted.put(False)
        if result is None:
            # The reader may be blocked. Closing its connection can end that, but can also block.
            threading.Thread(target=_close, args=(stream,), daemon=True).start()
        else:
            reader.join()


def _close(stream: Any) -> None:
    # It may have no such method, or be a generator that is running on another thread.
    with contextlib.suppress(Exception):
        stream.close()
