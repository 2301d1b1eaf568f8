"""The process's main thread, which initialises, calls and cleans up the adapter."""

from __future__ import annotations

import asyncio
import select
import sys
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar

from snakepit.worker._runtime import _life, _stray_errors
from snakepit.worker._runtime._executor import new_event_loop
from snakepit.worker._runtime._signal_wakeup import BRIEF_WAIT_S, SignalWakeup

T = TypeVar("T")

# Before Python 3.14, a script has an event loop without creating one.
_SCRIPTS_HAVE_A_LOOP: Final = sys.version_info < (3, 14)


class Waiting:
    """Wraps the main thread's wait between two calls. Logs exceptions of signal handlers and tasks."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if isinstance(error, KeyboardInterrupt):
            _life.exit_interrupted()
        elif error is not None:
            _stray_errors.log("a signal handler or a task of the adapter failed between two calls", error)
        return True


class MainThread:
    """Runs functions from other threads, one after the other.

    Signal handlers run only on this thread, and many libraries allow only the thread that created a
    connection or setting to use it. So tools run here as they would in a script. With `runs_loop`, async
    tools also run here: their event loop runs whenever this thread has no other work.
    """

    def __init__(self, *, runs_loop: bool, slots: int = 1) -> None:
        self._slots = slots
        self._functions: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._runs_loop = runs_loop
        # Created here if other threads need it, otherwise at first use on the main thread.
        self._loop = new_event_loop(self._slots) if runs_loop else None
        self.wakeup = SignalWakeup()
        if runs_loop:
            self.loop.add_reader(self.wakeup.reader, self.wakeup.drain)
        self._idle = False
        self._exit_code = 0
        # Whether a coroutine may have left tasks here that continue between calls.
        self.has_async_work = False

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop of async tools on this thread."""
        if self._loop is None:
            self._loop = new_event_loop(self._slots)
        return self._loop

    # --- on the main thread ---

    def run(self) -> int:
        """Run submitted functions until `end` is called. Returns its exit code."""
        while (function := self.get(self._functions)) is not None:
            function()
        return self._exit_code

    def get(self, queue: SimpleQueue[T]) -> T:
        """Wait for the next item of a queue. After adding an item, a thread must call `wake`."""
        while True:
            with Waiting():
                if not self._runs_loop:
                    try:
                        return queue.get(timeout=BRIEF_WAIT_S)
                    except Empty:
                        pass
                self._idle = True
                try:
                    # Async tools run here, so no exception may be active. Only this thread reads the queue.
                    if not queue.empty():
                        return queue.get_nowait()
                    if self._runs_loop:
                        self.wakeup.during(self.loop.run_forever)
                    else:
                        self.wakeup.poll(select.poll())
                finally:
                    self._idle = False

    def run_until_complete(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine for sync code on this thread."""
        try:
            return self.loop.run_until_complete(work)
        finally:
            if self._runs_loop and asyncio.all_tasks(self.loop):
                self.has_async_work = True

    # --- on any thread ---

    def submit(self, function: Callable[[], T]) -> Future[T]:
        """Run a function on the main thread."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                restore_current_loop()
                future.set_result(function())
            except BaseException as error:
                future.set_exception(error)

        self._functions.put(run)
        self.wake()
        return future

    def end(self, exit_code: int) -> None:
        """Let `run` return after the functions that were submitted before."""
        self._exit_code = exit_code
        self._functions.put(None)
        self.wake()

    def wake(self) -> None:
        """Let `get` check its queue again."""
        # Otherwise `get` checks the queue before it waits, and wake-ups would pile up until then.
        if not self._idle:
            return
        if self._runs_loop:
            self.loop.call_soon_threadsafe(self._stop_waiting)
        else:
            self.wakeup.wake()

    def _stop_waiting(self) -> None:
        # If the loop runs a coroutine for a sync tool, it must not stop. `get` checks the queue after it.
        if self._idle:
            self.loop.stop()


def restore_current_loop() -> None:
    """Let `asyncio.get_event_loop()` work on this thread, even after code that used `asyncio.run`."""
    if not _SCRIPTS_HAVE_A_LOOP:
        return
    try:
        current = asyncio.get_event_loop()
    except (RuntimeError, DeprecationWarning):
        # Python 3.12 and 3.13 warn if there is no loop yet, and warnings may be errors.
        current = None
    if current is None or current.is_closed():
        asyncio.set_event_loop(asyncio.new_event_loop())


def is_main_thread() -> bool:
    """Whether this is the process's main thread."""
    return threading.current_thread() is threading.main_thread()
