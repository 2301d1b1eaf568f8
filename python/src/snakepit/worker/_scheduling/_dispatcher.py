"""Decides when and where calls run: slots, credits, deadlines and cancellation."""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Literal

from snakepit._proto.worker_v1_pb2 import Call, Cancel, Chunk, FromWorker, Goodbye, Result, Results, ToWorker
from snakepit._transport import _wording
from snakepit.errors import NotFound
from snakepit.worker._calls import _failure_log, _outcome
from snakepit.worker._calls._invocation import (
    CHUNK_CREDITS_DEFAULT,
    ON_LOOP,
    ON_SENSITIVE_THREAD,
    ON_SLOTS,
    AsyncCredits,
    Invocation,
    SyncCredits,
)
from snakepit.worker._calls._outcome import CANCELLED, DEADLINE
from snakepit.worker._host import Host
from snakepit.worker._runner import Runner
from snakepit.worker._runtime._main_thread import MainThread, Waiting
from snakepit.worker._runtime._output import logger
from snakepit.worker._runtime._settings import Concurrency
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._async_slots import AsyncSlots
from snakepit.worker._scheduling._inline import InlineReader
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._scheduling._slots import Slots
from snakepit.worker._wire._frames import FrameStream
from snakepit.worker._wire._outbox import Outbox

_SWEEP_MIN_S: Final = 0.002
_SWEEP_MAX_S: Final = 0.05
_CHECK_INTERVAL_S: Final = 0.005
# A caller's deadline passes earlier than the worker's, by the time that the call took to arrive.
_TRANSIT_S: Final = 0.1


class Dispatcher:
    """Manages the calls of the node until they are answered. All methods belong to the connection's loop.

    Sync tools run on `slots` threads that share one queue, so that a thread can go from call to call
    without this loop. The loop of async tools does the same while nothing else runs. With `main`, a single
    slot is the process's main thread; with several slots, that thread runs the thread-sensitive tools. While
    calls of several kinds run or are next, this loop assigns the slots one by one. With `asyncio`, the slots
    are for async tools, and sync tools share one separate thread. `shared_slots` are shared by several
    dispatchers: a call waits for one before it begins. With `inline_calls`, the thread of a single slot may
    use an `InlineReader`, and then does the rest of the loop's work, while it holds the lock. `on_overdue` is
    called if calls still run at the deadline of a drain.

    The links of a chain run one after the other. A single slot does so by itself. With several, a link takes
    none of them before the link ahead of it is finished. Sync links stay on one thread, so that their results
    share messages, and their commits share log entries.
    """

    def __init__(
        self,
        host: Host,
        tools: ToolLoop,
        *,
        slots: int,
        credits: int,
        thread_sensitive: bool = False,
        concurrency: Concurrency | None = None,
        shared_slots: SharedSlots | None = None,
        main: MainThread | None = None,
        inline_calls: bool = False,
        on_overdue: Callable[[], None] | None = None,
    ) -> None:
        self._host = host
        self._shared_slots = shared_slots
        self._main = main
        self._inline_calls = inline_calls and slots == 1
        self._on_overdue = on_overdue
        self._tools = tools
        self._credits = credits
        self._slots = slots
        self._separate_sync_thread = concurrency == "asyncio" and slots > 1
        self._threads = 1 if self._separate_sync_thread else slots
        self._all_sensitive = thread_sensitive and self._threads > 1
        # The number of calls on the slots' threads, on the loop of async tools, and on the thread of
        # sensitive tools.
        self._on_slots = 0
        self._on_loop = 0
        self._on_sensitive_thread = 0
        # Protects these tables, because the slot's thread can also change them while it reads the stream.
        self._lock = threading.RLock()
        self._invocations: dict[int, Invocation] = {}
        # Calls that have not started. Whoever removes a call owns it: the thread that starts it, or a
        # cancellation.
        self._unstarted: dict[int, Invocation] = {}
        self._waiting: deque[Invocation] = deque()
        # By chain: its links that are not finished. Only the first one can start.
        self._links: dict[int, deque[Invocation]] = {}
        self._sync: Slots
        self._sensitive: Slots | None = None
        self._async: AsyncSlots
        self._inline_reader: InlineReader | None = None
        self._check_timer: asyncio.TimerHandle | None = None
        self._outbox: Outbox
        self._runner: Runner
        self._chunk_credits = CHUNK_CREDITS_DEFAULT
        self._draining = False
        self._overdue_timer: asyncio.TimerHandle | None = None
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._sweep_s = _SWEEP_MIN_S

    def start(self, runner: Runner, outbox: Outbox, *, chunk_credits: int) -> None:
        """Start the threads. `chunk_credits` is the maximum number of unacknowledged chunks of a stream."""
        self._runner = runner
        self._outbox = outbox
        self._chunk_credits = chunk_credits or CHUNK_CREDITS_DEFAULT
        self._async = AsyncSlots(
            self._tools,
            outbox,
            slots=self._slots,
            claim=self._claim,
            run=runner.run_async,
            shared_slots=self._shared_slots,
        )
        if self._inline_calls:
            self._inline_reader = InlineReader(
                self._lock,
                outbox,
                can_run_inline=self._can_run_inline,
                accept=self._accept_on_thread,
                can_finish=self._can_finish_on_thread,
                start_checks=self._check_inline_reader,
                waiting=contextlib.nullcontext if self._main is None else Waiting,
            )
        self._sync = Slots(
            [f"snakepit-slot-{number}" for number in range(self._threads)],
            outbox,
            claim=self._claim,
            run=self._run,
            take_next_link=self._take_next_link if self._slots > 1 else None,
            shared_slots=self._shared_slots,
            inline_reader=self._inline_reader,
            main=self._main if self._slots == 1 else None,
        )

    def attach(self, stream: FrameStream | None) -> None:
        """Set the stream from which calls arrive, if a thread can read it too; None after it has ended."""
        if self._inline_reader is not None:
            self._stop_inline_reader()
            self._inline_reader.attach(stream)

    @property
    def running(self) -> int:
        """The number of calls that are running."""
        return len(self._invocations) - len(self._unstarted)

    def loop_blocker(self) -> Literal["cancelled", "unknown"] | None:
        """See `AsyncSlots.blocker`."""
        with self._lock:
            on_loop = [it for it in self._invocations.values() if it.executor == ON_LOOP]
        return self._async.blocker(on_loop)

    def accept(self, calls: Iterable[Call]) -> None:
        """Accept calls from the node. Calls that cannot run are answered with an error."""
        with self._lock:
            self._accept(calls)
            if self._on_slots or self._on_loop:
                self._schedule_sweep()

    def _accept(self, calls: Iterable[Call]) -> None:
        now = time.monotonic()
        for call in calls:
            invocation = self._admit(call, now)
            if invocation is None:
                continue
            self._unstarted[invocation.sequence] = invocation
            if self._slots > 1 and call.chain:
                links = self._links.setdefault(call.chain, deque())
                links.append(invocation)
                if len(links) > 1:
                    continue
            self._enqueue(invocation)
        self._start_waiting()

    def _enqueue(self, invocation: Invocation) -> None:
        if self._separate_sync_thread and not invocation.entry.is_async:
            self._put_on_slots(invocation)
        else:
            self._waiting.append(invocation)

    def _finish_link(self, invocation: Invocation) -> None:
        """Let the next link start, unless this one was cancelled while it waited for others."""
        links = self._links.get(invocation.call.chain)
        if links is None or invocation not in links:
            # Its thread has already taken the next link.
            return
        was_first = links[0] is invocation
        links.remove(invocation)
        if not links:
            del self._links[invocation.call.chain]
        elif was_first:
            self._enqueue(links[0])
            self._schedule_sweep()

    def _take_next_link(self, invocation: Invocation) -> Invocation | None:
        """Pass the slot of a link that has run to the next one, if that can use it. For the slot's thread."""
        with self._lock:
            links = self._links.get(invocation.call.chain)
            if self._waiting or links is None or len(links) < 2 or links[0] is not invocation:
                return None
            next_link = links[1]
            if next_link.entry.is_async or next_link.thread_sensitive:
                return None
            links.popleft()
            next_link.executor = ON_SLOTS
            self._on_slots += 1
            return next_link

    def _admit(self, call: Call, now: float) -> Invocation | None:
        """Create the state of a call; None if the call was answered with an error or must not be answered."""
        if self._draining:
            # Calls without an answer at the goodbye have never started.
            return None
        if len(self._invocations) >= self._credits:
            message = f"the node sent more than the {self._credits} calls it has credits for"
            self._outbox.post(_outcome.error_result(call.sequence, "Exhausted", message))
            return None
        if call.sequence in self._invocations:
            logger.error("the node reused sequence %d of a running call; dropped the new call", call.sequence)
            return None
        try:
            entry = self._host.find(call.tool)
        except NotFound as error:
            self._outbox.post(_outcome.error_result(call.sequence, "ToolNotFound", f"{error}; {error.hint}"))
            return None
        invocation = Invocation(call, entry, now)
        self._invocations[invocation.sequence] = invocation
        if call.stream:
            invocation.credits = (
                AsyncCredits(self._chunk_credits, self._tools)
                if entry.is_async
                else SyncCredits(self._chunk_credits)
            )
        return invocation

    def cancel(self, cancel: Cancel) -> None:
        """Cancel calls that have not started, async calls and generators. Other sync tools continue to run.

        `unless_begun` cancels only calls that have not started. `is_stop` asks the others to return.
        """
        reason = cancel.reason or "cancelled"
        for sequence in cancel.sequences:
            if cancel.unless_begun:
                self._stop_unstarted(sequence, CANCELLED, reason)
                invocation = self._invocations.get(sequence) if cancel.is_stop else None
                if invocation is not None and invocation.stop_request is not None:
                    invocation.stop_request.set()
            else:
                self._stop(sequence, CANCELLED, reason, cancel.is_timeout or _wording.is_deadline(reason))

    def add_chunk_credits(self, sequence: int, credits: int) -> None:
        """Allow more chunks of a stream, because the node has received some."""
        invocation = self._invocations.get(sequence)
        if invocation is not None and invocation.credits is not None:
            invocation.credits.add(credits)

    def finished(self, sequence: int) -> None:
        """Free the slot of a call whose result is about to be sent."""
        with self._lock:
            invocation = self._invocations.pop(sequence, None)
            if invocation is None:
                return
            if invocation.timer is not None:
                invocation.timer.cancel()
            if invocation.executor == ON_SLOTS:
                self._on_slots -= 1
            elif invocation.executor == ON_LOOP:
                self._on_loop -= 1
            elif invocation.executor == ON_SENSITIVE_THREAD:
                self._on_sensitive_thread -= 1
            if self._links and invocation.call.chain:
                self._finish_link(invocation)
            if self._waiting:
                self._start_waiting()
                self._schedule_sweep()
            if self._draining and not self._invocations:
                self._say_goodbye()
            if self._inline_reader is not None and self._inline_reader.requested:
                self._start_inline_reader(self._inline_reader)

    def unanswered(self) -> list[int]:
        """The sequence numbers of calls that are not answered."""
        return list(self._invocations)

    def discard(self, sequences: Iterable[int]) -> None:
        """Stop calls whose results can no longer be sent."""
        for sequence in sequences:
            self._stop(sequence, CANCELLED, "the stream to the node broke")

    def close(self) -> None:
        """Cancel all calls and end the threads, each after its current call."""
        self._draining = True
        self.discard(self.unanswered())
        self._sync.close()
        if self._sensitive is not None:
            self._sensitive.close()
        for timer in (self._sweep_timer, self._overdue_timer):
            if timer is not None:
                timer.cancel()

    def drain(self, deadline_ms: int = 0) -> None:
        """Ignore new calls, which the node runs elsewhere, and say goodbye when all others have ended."""
        if self._draining:
            return
        with self._lock:
            self._draining = True
            self._stop_inline_reader()
        if deadline_ms and self._on_overdue is not None:
            self._overdue_timer = asyncio.get_running_loop().call_later(deadline_ms / 1000, self._on_overdue)
        if not self._invocations:
            self._say_goodbye()

    def _say_goodbye(self) -> None:
        # It is sent after all results.
        self._outbox.finish(FromWorker(goodbye=Goodbye()))

    def _start_waiting(self) -> None:
        """Start waiting calls in order while slots are free."""
        while self._waiting:
            invocation = self._waiting[0]
            # The node may have taken the call back and sent it again.
            if self._unstarted.get(invocation.sequence) is not invocation:
                self._waiting.popleft()
                continue
            sensitive = self._threads > 1 and (self._all_sensitive or invocation.thread_sensitive)
            if not self._may_start(invocation, sensitive=sensitive):
                break
            self._waiting.popleft()
            if invocation.entry.is_async:
                self._put_on_loop(invocation)
            elif sensitive:
                invocation.executor = ON_SENSITIVE_THREAD
                self._on_sensitive_thread += 1
                self._sensitive_slot().put(invocation)
            else:
                self._put_on_slots(invocation)

    def _may_start(self, invocation: Invocation, *, sensitive: bool) -> bool:
        """Whether a slot is free, or the executor of the call limits the number of calls itself."""
        if (
            not invocation.entry.is_async
            and not sensitive
            and not self._on_sensitive_thread
            and not self._on_loop
        ):
            return True
        sync_calls = 0 if self._separate_sync_thread else self._on_slots + self._on_sensitive_thread
        return sync_calls + self._on_loop < self._slots or (invocation.entry.is_async and not sync_calls)

    def _claim(self, invocation: Invocation) -> bool:
        """Take a call that is about to start. Returns False if it was cancelled. For any thread."""
        is_current = self._unstarted.get(invocation.sequence) is invocation
        return is_current and self._unstarted.pop(invocation.sequence, None) is not None

    def _put_on_slots(self, invocation: Invocation) -> None:
        invocation.executor = ON_SLOTS
        self._on_slots += 1
        self._sync.put(invocation)

    def _put_on_loop(self, invocation: Invocation) -> None:
        invocation.executor = ON_LOOP
        self._on_loop += 1
        if invocation.deadline is not None:
            remaining_s = invocation.deadline - time.monotonic()
            invocation.timer = asyncio.get_running_loop().call_later(
                max(0.0, remaining_s),
                self._stop,
                invocation.sequence,
                DEADLINE,
                _deadline_message(invocation),
            )
        self._async.put(invocation)

    def _stop(self, sequence: int, kind: str, reason: str, is_timeout: bool = False) -> None:
        invocation = self._invocations.get(sequence)
        if invocation is None or self._stop_unstarted(sequence, kind, reason):
            return
        if invocation.stop_reason is not None:
            # Another cancellation would interrupt the cleanup of an async tool.
            return
        if kind == DEADLINE or is_timeout or _is_due(invocation):
            # Before the tool is stopped, because that unwinds its stack.
            _failure_log.timed_out(invocation, self._send_report)
        if invocation.entry.is_async:
            invocation.stop_reason = (kind, reason)
            self._async.cancel(invocation)
        elif invocation.credits is not None:
            invocation.stop_reason = (kind, reason)
            invocation.credits.stop()
        else:
            invocation.requested_stop = (kind, reason)

    def _send_report(self, report: Chunk) -> None:
        self._outbox.send(FromWorker(results=Results(chunks=[report])))

    def _stop_unstarted(self, sequence: int, kind: str, reason: str) -> bool:
        """Answer a call that has not started, which then never runs. Returns False if it has started."""
        if self._unstarted.pop(sequence, None) is None:
            return False
        self._outbox.post(_outcome.stopped_result(sequence, kind, reason))
        return True

    def _sensitive_slot(self) -> Slots:
        if self._sensitive is None:
            self._sensitive = Slots(
                ["snakepit-sensitive"],
                self._outbox,
                claim=self._claim,
                run=self._run,
                shared_slots=self._shared_slots,
                main=None if self._separate_sync_thread else self._main,
            )
        return self._sensitive

    def _run(self, invocation: Invocation) -> Result:
        if invocation.deadline is not None and time.monotonic() >= invocation.deadline:
            return _outcome.stopped_result(invocation.sequence, DEADLINE, _deadline_message(invocation))
        return self._runner.run(invocation)

    def _schedule_sweep(self) -> None:
        """Start the sweep, or reset its interval. It wakes this loop, and few slow calls hold a result."""
        if len(self._invocations) < 2 and not self._on_loop:
            return
        self._sweep_s = _SWEEP_MAX_S if self._sync.is_slow and not self._on_loop else _SWEEP_MIN_S
        if self._sweep_timer is None:
            self._sweep_timer = asyncio.get_running_loop().call_later(self._sweep_s, self._sweep)

    def _sweep(self) -> None:
        """Send results that a thread keeps back while its next call takes longer than expected."""
        self._sweep_timer = None
        if self._inline_reader is not None and self._inline_reader.active:
            return
        self._outbox.collect()
        if self._invocations:
            self._sweep_s = min(_SWEEP_MAX_S, self._sweep_s * 2)
            self._sweep_timer = asyncio.get_running_loop().call_later(self._sweep_s, self._sweep)

    # --- inline reader ---

    def _start_inline_reader(self, inline_reader: InlineReader) -> None:
        """Let the thread read the stream, if nothing needs the loop."""
        # An async tool may have left a task since the thread asked to read.
        has_tasks = self._main is not None and self._main.has_async_work
        if not (has_tasks or self._waiting or self._on_loop or self._draining) and inline_reader.start():
            self._sync.put(inline_reader)
            self._check_inline_reader()

    def _stop_inline_reader(self) -> None:
        if self._inline_reader is not None:
            self._inline_reader.stop()
            self._outbox.collect()

    def _check_inline_reader(self) -> None:
        """Check regularly that the thread makes progress while it has calls."""
        assert self._inline_reader is not None  # noqa: S101
        if self._check_timer is not None:
            self._check_timer.cancel()
            self._check_timer = None
        with self._lock:
            # A call that the thread accepts later restarts the checks.
            has_progress = self._inline_reader.check(busy=bool(self._invocations))
        if has_progress:
            self._check_timer = asyncio.get_running_loop().call_later(
                _CHECK_INTERVAL_S, self._check_inline_reader
            )
        elif self._invocations and not self._inline_reader.active:
            self._outbox.collect()
            self._schedule_sweep()

    def _can_run_inline(self, call: Call) -> bool:
        if call.stream:
            return False
        try:
            return not self._host.find(call.tool).is_async
        except NotFound:
            return False

    def _can_finish_on_thread(self) -> bool:
        """Whether `finished` needs no loop, and no result must follow other messages."""
        if self._waiting or self._on_loop or self._draining:
            return False
        return not any(
            invocation.call.stream or invocation.call.chain for invocation in self._invocations.values()
        )

    def _accept_on_thread(self, message: ToWorker, idle: bool) -> Invocation | None:
        """Accept calls on the thread that reads the stream. An idle thread gets a single call at once."""
        calls = message.calls.calls
        if not idle or self._unstarted or len(calls) != 1:
            self._accept(calls)
            return None
        invocation = self._admit(calls[0], time.monotonic())
        if invocation is not None:
            invocation.executor = ON_SLOTS
            self._on_slots += 1
        return invocation


def _is_due(invocation: Invocation) -> bool:
    """Whether the deadline is so close that a caller who leaves now has timed out."""
    margin_s = min(_TRANSIT_S, invocation.timeout_ms / 1000 / 4)
    return invocation.deadline is not None and time.monotonic() >= invocation.deadline - margin_s


def _deadline_message(invocation: Invocation) -> str:
    return f"the call's deadline of {invocation.timeout_ms} ms has passed"
