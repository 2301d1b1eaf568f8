"""The event loop of async tools. The connection uses a separate loop, which tools cannot block."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context
from typing import Any, TypeVar

from snakepit import _threads
from snakepit.worker._runtime import _stray_errors
from snakepit.worker._runtime._executor import new_event_loop, size_anyio_pool
from snakepit.worker._runtime._main_thread import MainThread, is_main_thread

T = TypeVar("T")


class ToolLoop:
    """Runs on the main thread if there is one, otherwise on its own thread, which is started at first use.

    `is_exclusive` means that only one call uses the loop at a time, so that call may block it.
    """

    def __init__(self, main: MainThread | None = None, *, slots: int, is_exclusive: bool = False) -> None:
        self._main = main
        self._slots = slots
        self._is_exclusive = is_exclusive
        self._lock = threading.RLock()
        self._own_loop: asyncio.AbstractEventLoop | None = None
        # The thread that runs the loop, once that is in use.
        self.thread = threading.main_thread()
        self._posted: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self._woken = False
        self._is_closing = False
        self._is_closed = False
        self._is_anyio_sized = False
        # A new context, because the caller's context would keep its call in memory.
        self._context = Context()

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop."""
        if self._main is not None:
            self._main.has_async_work = True
            return self._main.loop
        return self._own_loop or self._start()

    @property
    def needs_this_thread(self) -> bool:
        """Whether the loop stands still while the caller blocks, except in `run`."""
        return self._main is not None and is_main_thread()

    def run(self, work: Awaitable[T]) -> T:
        """Wait for an awaitable, from a thread that runs a sync tool."""
        if self._main is not None and is_main_thread():
            return self._main.run_until_complete(_await(work))
        return self.submit(work if inspect.iscoroutine(work) else _await(work)).result()

    async def run_blocking(self, function: Callable[..., T], /, *arguments: Any) -> T:
        """Call a sync function from the loop, without holding up other calls."""
        if self._is_exclusive:
            return function(*arguments)
        return await asyncio.to_thread(function, *arguments)

    def before_task(self) -> None:
        """Call this on the loop before a tool or a step, so that every slot can block in an AnyIO thread."""
        if not self._is_anyio_sized:
            self._is_anyio_sized = size_anyio_pool(self._slots)

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine on the loop."""
        with self._lock:
            if self._is_closing:
                work.close()
                raise RuntimeError("the event loop of async tools is closed")
            return asyncio.run_coroutine_threadsafe(work, self.loop)

    def post(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function on the loop, in the order of the calls to `post`. The function must not raise."""
        self._posted.append((function, arguments))
        # Waking a loop needs a system call, so all functions of a batch share one.
        if not self._woken:
            self._woken = True
            self.loop.call_soon_threadsafe(self._run_posted, context=self._context)

    def close(self) -> None:
        """Stop the loop's own thread, if there is one, without waiting for running work."""
        with self._lock:
            if self._own_loop is not None and not self._is_closing:
                self._own_loop.call_soon_threadsafe(self._stop)
            self._is_closing = True

    def _run_posted(self) -> None:
        self._woken = False
        while self._posted:
            function, arguments = self._posted.popleft()
            function(*arguments)

    def _start(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._own_loop is None:
                loop = new_event_loop(self._slots)
                self.thread = _threads.start("async", self._serve, loop)
                self._own_loop = loop
            return self._own_loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        """Run the loop until `close`, even if a tool stops it."""
        asyncio.set_event_loop(loop)
        with contextlib.closing(loop):
            # Python would warn about a task that has never started, whenever it collects that task.
            while not self._is_closed or any(map(_is_unstarted, asyncio.all_tasks(loop))):
                if self._is_closed:
                    loop.call_soon(loop.stop)
                try:
                    loop.run_forever()
                except (SystemExit, KeyboardInterrupt) as error:
                    # asyncio lets these escape from any task. Whoever awaits the task still gets them.
                    _stray_errors.log("a task or a callback of the adapter tried to exit", error)

    def _stop(self) -> None:
        self._is_closed = True
        self.loop.stop()


def _is_unstarted(task: asyncio.Task[Any]) -> bool:
    work = task.get_coro()
    return inspect.iscoroutine(work) and inspect.getcoroutinestate(work) == inspect.CORO_CREATED


async def _await(work: Awaitable[T]) -> T:
    return await work
