"""The connection's entry point to scheduling: it accepts, cancels and drains calls."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Literal

from snakepit._proto.worker_v1_pb2 import Call, Cancel, FromWorker, Goodbye
from snakepit.worker._calls._appends import Appends
from snakepit.worker._calls._invocation import (
    CHUNK_CREDITS_DEFAULT,
    ON_LOOP,
)
from snakepit.worker._calls._outcome import CANCELLED
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._host import Host
from snakepit.worker._runner import Runner
from snakepit.worker._runtime._main_thread import MainThread
from snakepit.worker._runtime._settings import Concurrency
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._cancellation import Cancellation
from snakepit.worker._scheduling._inline import InlineCalls
from snakepit.worker._scheduling._loop_watch import LoopWatch
from snakepit.worker._scheduling._placement import Placement
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._scheduling._shared_thread import SharedThread
from snakepit.worker._scheduling._sweep import Sweep
from snakepit.worker._scheduling._table import CallTable
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox


class Dispatcher:
    """Tracks one node's calls until they are answered. Its public methods run on the connection's loop.

    `main` is the process's main thread, if tools may use it. `shared_slots` limits the calls of several
    dispatchers together. `on_overdue` is called if calls are still running at the deadline of a drain.
    `on_draining` is called when a drain begins, and whenever a call ends during it or after `close`.
    `sync_thread` runs the sync tools of `asyncio` concurrency.
    """

    def __init__(
        self,
        host: Host,
        tools: ToolLoop,
        telemetry: Telemetry,
        *,
        slots: int,
        credits: int,
        thread_sensitive: bool = False,
        concurrency: Concurrency | None = None,
        shared_slots: SharedSlots | None = None,
        main: MainThread | None = None,
        inline_calls: bool = False,
        on_overdue: Callable[[], None] | None = None,
        on_draining: Callable[[], None] = lambda: None,
        sync_thread: SharedThread | None = None,
        hands_over_workflows: bool = True,
    ) -> None:
        self.tools = tools
        self.telemetry = telemetry
        self.outbox = Outbox(asyncio.get_running_loop(), self._finished, next_extra=telemetry.message)
        telemetry.wake_with(self.outbox.wake)
        self._table = CallTable(host, tools, self.outbox, credits=credits)
        self.appends = Appends(self.outbox, lambda: len(self._table.unanswered) == 1)
        self._cancellation = Cancellation(self._table, self.outbox, tools)
        self._placement = Placement(
            self._table,
            self._cancellation,
            self.outbox,
            tools,
            slots=slots,
            thread_sensitive=thread_sensitive,
            concurrency=concurrency,
            shared_slots=shared_slots,
            main=main,
            sync_thread=sync_thread,
        )
        self._sweep = Sweep(self._table, self._placement, self.outbox)
        # The connection sends a heartbeat as soon as this is set.
        self.is_heartbeat_due = asyncio.Event()
        self._loop_watch = LoopWatch(tools, self._placement, self.is_heartbeat_due.set)
        self._host = host
        self._inline: InlineCalls | None = None
        if inline_calls:
            reader = main if slots == 1 else None
            self._inline = InlineCalls(self._table, self._placement, self._sweep, self.outbox, reader)
        self._on_overdue = on_overdue
        self._on_draining = on_draining
        self._hands_over_workflows = hands_over_workflows
        self._overdue_timer: asyncio.TimerHandle | None = None

    def start(self, runner: Runner, *, chunk_credits: int) -> None:
        """Start the threads. `chunk_credits` is the maximum number of unacknowledged chunks of a stream."""
        self._table.chunk_credits = chunk_credits or CHUNK_CREDITS_DEFAULT
        self._placement.start(runner, self._inline)

    def attach(self, stream: FrameStream | None) -> None:
        """Set the stream that inline calls may use; None after it has ended."""
        if self._inline is not None:
            self._inline.attach(stream)

    @property
    def running(self) -> int:
        """The number of calls that are running."""
        return self._table.running

    @property
    def blocked_tools(self) -> list[str]:
        """The tools that need the event loop, while it is blocked."""
        names = self._host.entries if self._loop_watch.is_blocked else ()
        return [name for name in names if self._host.find(name).needs_loop]

    @property
    def calls(self) -> int:
        """The number of calls that run or wait, including cancelled ones whose functions haven't ended."""
        return len(self._table.unanswered)

    @property
    def is_draining(self) -> bool:
        """Whether it accepts no more calls."""
        return self._table.is_draining

    @property
    def uses_single_thread(self) -> bool:
        """See `Placement.uses_single_thread`."""
        return self._placement.uses_single_thread

    @property
    def has_jobs(self) -> bool:
        """Whether any unanswered call is the attempt of a job."""
        with self._table.lock:
            return any(it.call.HasField("job") for it in self._table.unanswered.values())

    def loop_blocker(self) -> Literal["cancelled", "unknown"] | None:
        """See `AsyncSlots.blocker`."""
        with self._table.lock:
            on_loop = [it for it in self._table.unanswered.values() if it.executor == ON_LOOP]
        return self._placement.async_slots.blocker(on_loop)

    def accept(self, calls: Iterable[Call]) -> None:
        """Accept calls from the node. Calls that cannot run are answered with an error."""
        with self._table.lock:
            self._placement.add(calls)
            self._sweep.schedule()
        self._loop_watch.schedule()

    def cancel(self, cancel: Cancel) -> None:
        """See `Cancellation.cancel`."""
        self._cancellation.cancel(cancel)

    def add_chunk_credits(self, sequence: int, credits: int) -> None:
        """Allow more chunks of a stream, because the node has received some."""
        invocation = self._table.unanswered.get(sequence)
        if invocation is not None and invocation.credits is not None:
            invocation.credits.add(credits)

    def unanswered(self) -> list[int]:
        """The sequence numbers of calls that are not answered."""
        return list(self._table.unanswered)

    def discard(self, sequences: Iterable[int]) -> None:
        """Stop calls whose results can no longer be sent."""
        for sequence in sequences:
            self._cancellation.stop(sequence, CANCELLED, "the stream to the node broke")

    def reserve(self, slots: int) -> None:
        """See `Placement.reserve`."""
        with self._table.lock:
            self._placement.reserve(slots)
            self._sweep.schedule()

    def release_threads(self) -> None:
        """Let another dispatcher have each thread after its calls. For a drain in which no call waits."""
        self._placement.close()

    def close(self) -> None:
        """Cancel all calls and end the threads, each after its current call."""
        self._table.is_draining = True
        self.discard(self.unanswered())
        self.appends.close()
        self._placement.close()
        self._sweep.cancel()
        if self._overdue_timer is not None:
            self._overdue_timer.cancel()

    def suspend_workflows(self, deadline: float = 0.0) -> None:
        """Let each workflow end its attempt before its next step, so that another worker resumes it."""
        if self._hands_over_workflows:
            with self._table.lock:
                self._table.leave(deadline)

    def drain(self, deadline_ms: int = 0) -> None:
        """Ignore new calls, which the node runs elsewhere, and say goodbye when all others have ended.

        A workflow goes on only if the deadline can't interrupt it. So a deploy lets it finish on its code.
        """
        self.suspend_workflows(time.monotonic() + deadline_ms / 1000)
        if self._table.is_draining:
            return
        with self._table.lock:
            self._table.is_draining = True
            self._table.suspend_all_at_wait()
            if self._inline is not None:
                self._inline.take_back()
        if deadline_ms and self._on_overdue is not None:
            self._overdue_timer = asyncio.get_running_loop().call_later(deadline_ms / 1000, self._on_overdue)
        if not self._table.unanswered:
            self._say_goodbye()
        self._on_draining()

    def _say_goodbye(self) -> None:
        # It is sent after all results.
        self.outbox.finish(FromWorker(goodbye=Goodbye()))

    def _finished(self, sequence: int) -> None:
        """Free the slot of a call whose result is about to be sent. Inline calls do this on their thread."""
        with self._table.lock:
            invocation = self._table.unanswered.pop(sequence, None)
            if invocation is None:
                return
            self._table.suspend_at_wait(sequence)
            if invocation.timer is not None:
                invocation.timer.cancel()
            if self._placement.release(invocation):
                self._sweep.schedule()
            if self._table.is_draining:
                if not self._table.unanswered:
                    self._say_goodbye()
                self._on_draining()
            if self._inline is not None:
                self._inline.hand_over_if_wanted()
