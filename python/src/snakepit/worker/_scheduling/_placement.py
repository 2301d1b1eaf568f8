"""Assigns calls to the slot threads, the event loop or the thread for thread-sensitive tools."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable

from snakepit._proto.worker_v1_pb2 import Call, Result
from snakepit.worker._calls import _outcome
from snakepit.worker._calls._invocation import (
    ON_LOOP,
    ON_SENSITIVE_THREAD,
    ON_SLOTS,
    Invocation,
)
from snakepit.worker._calls._outcome import DEADLINE
from snakepit.worker._runner import Runner
from snakepit.worker._runtime._main_thread import MainThread
from snakepit.worker._runtime._settings import Concurrency
from snakepit.worker._runtime._tool_loop import ToolLoop
from snakepit.worker._scheduling._async_slots import AsyncSlots
from snakepit.worker._scheduling._cancellation import Cancellation, deadline_message
from snakepit.worker._scheduling._shared_slots import SharedSlots
from snakepit.worker._scheduling._shared_thread import SharedThread
from snakepit.worker._scheduling._slots import Shortcut, Slots
from snakepit.worker._scheduling._table import CallTable
from snakepit.worker._wire._outbox import Outbox


class Placement:
    """Starts calls in order, at most `slots` at a time. Callers hold the table's lock.

    While all calls are sync, or all are async, they go straight to their executor, which enforces the limit
    and moves from call to call on its own. A mix waits here, and gets its slots one by one. With `asyncio`
    concurrency, only async tools use slots, and sync tools share one extra thread.

    The links of a chain run in order, so a link takes no slot until its predecessor has finished. Sync links
    stay on one thread, so that their results share messages, and their commits share log entries.
    """

    def __init__(
        self,
        table: CallTable,
        cancellation: Cancellation,
        outbox: Outbox,
        tools: ToolLoop,
        *,
        slots: int,
        thread_sensitive: bool,
        concurrency: Concurrency | None,
        shared_slots: SharedSlots | None,
        main: MainThread | None,
        sync_thread: SharedThread | None,
    ) -> None:
        self._table = table
        self._cancellation = cancellation
        self._outbox = outbox
        self._tools = tools
        self._shared_slots = shared_slots
        self._main = main
        self._slots = slots
        self._separate_sync_thread = concurrency == "asyncio" and slots > 1
        self._threads = 1 if self._separate_sync_thread else slots
        self._sync_thread = sync_thread if self._separate_sync_thread else None
        self._all_sensitive = thread_sensitive
        # The slots that the calls of other streams hold.
        self._reserved = 0
        # How many unanswered calls each executor has.
        self._on_slots = 0
        self._on_loop = 0
        self._on_sensitive_thread = 0
        # How many unanswered calls need the tools' loop, whichever executor has them.
        self.loop_users = 0
        self._waiting: deque[Invocation] = deque()
        # The unfinished links of each chain. Only the first can start.
        self._links: dict[int, deque[Invocation]] = {}
        self._runner: Runner
        self.sync_slots: Slots
        self.async_slots: AsyncSlots
        self._sensitive: Slots | None = None

    def start(self, runner: Runner, shortcut: Shortcut | None) -> None:
        """Start the slot threads."""
        self._runner = runner
        self.async_slots = AsyncSlots(
            self._tools,
            self._outbox,
            runner,
            slots=self._slots,
            claim=self._table.claim,
            shared_slots=self._shared_slots,
        )
        self.sync_slots = Slots(
            [f"slot-{number}" for number in range(self._threads)],
            self._outbox,
            claim=self._table.claim,
            run=self._run,
            take_next_link=self._take_next_link if self._slots > 1 else None,
            shared_slots=self._shared_slots,
            shortcut=shortcut,
            main=self._main if self._slots == 1 else None,
            thread=self._sync_thread,
        )

    def close(self) -> None:
        """End each thread after its current call."""
        self.sync_slots.close()
        if self._sensitive is not None:
            self._sensitive.close()

    def reserve(self, slots: int) -> None:
        """Leave this many slots to other streams."""
        self._reserved = slots
        self._start_waiting()

    @property
    def uses_single_thread(self) -> bool:
        """Whether a call needs the one thread that some tools share."""
        return bool(self._on_slots if self._separate_sync_thread else self._on_sensitive_thread)

    @property
    def has_async_calls(self) -> bool:
        """Whether the tools' loop has any calls."""
        return self._on_loop > 0

    @property
    def may_block_loop(self) -> bool:
        """Whether the tools' loop concerns no other call, because there is one slot, and it is taken."""
        return self._slots == 1 and (not self._on_loop or self._table.running > 0)

    @property
    def needs_loop(self) -> bool:
        """Whether `add` and `release` may use timers, and so must run on the connection's loop."""
        return bool(self._waiting or self._on_loop)

    def add(self, calls: Iterable[Call]) -> None:
        """Admit calls, and start as many as possible."""
        now = time.monotonic()
        for call in calls:
            invocation = self._admit(call, now)
            if invocation is None:
                continue
            self._table.unstarted[invocation.sequence] = invocation
            if self._slots > 1 and call.chain:
                links = self._links.setdefault(call.chain, deque())
                links.append(invocation)
                if len(links) > 1:
                    continue
            self._enqueue(invocation)
        self._start_waiting()

    def add_running(self, call: Call) -> Invocation | None:
        """Admit a call that an idle slot thread will run right away, bypassing its queue."""
        invocation = self._admit(call, time.monotonic())
        if invocation is not None:
            invocation.executor = ON_SLOTS
            self._on_slots += 1
        return invocation

    def release(self, invocation: Invocation) -> bool:
        """Free the slot of an answered call. Returns whether other calls were waiting."""
        if invocation.entry.needs_loop:
            self.loop_users -= 1
        if invocation.executor == ON_SLOTS:
            self._on_slots -= 1
        elif invocation.executor == ON_LOOP:
            self._on_loop -= 1
        elif invocation.executor == ON_SENSITIVE_THREAD:
            self._on_sensitive_thread -= 1
        if not self._links and not self._waiting:
            return False
        self._finish_link(invocation)
        self._start_waiting()
        return True

    def _admit(self, call: Call, now: float) -> Invocation | None:
        invocation = self._table.admit(call, now)
        if invocation is None:
            return None
        if invocation.entry.needs_loop:
            self.loop_users += 1
        if self._all_sensitive:
            invocation.thread_sensitive = True
        # The calls of another node could be waiting for a shared slot.
        if invocation.entry.is_workflow and call.job.may_wait_in_slot and self._shared_slots is None:
            self._table.allow_waits(invocation)
        return invocation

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

    def _take_next_link(self, invocation: Invocation) -> Invocation | None:
        """Pass the slot of a link that has run to the next one, if that can use it. For the slot's thread."""
        with self._table.lock:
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

    def _start_waiting(self) -> None:
        """Start waiting calls in order while slots are free."""
        while self._waiting:
            invocation = self._waiting[0]
            # The node may have taken the call back and sent it again.
            if self._table.unstarted.get(invocation.sequence) is not invocation:
                self._waiting.popleft()
                continue
            sensitive = self._threads > 1 and invocation.thread_sensitive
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
        if self._waiting or self._on_slots > self._threads or self._on_sensitive_thread > 1:
            self._table.suspend_all_at_wait()

    def _may_start(self, invocation: Invocation, *, sensitive: bool) -> bool:
        """Whether a slot is free, or the executor of the call limits the number of calls itself."""
        if (
            not invocation.entry.is_async
            and not sensitive
            and not self._on_sensitive_thread
            and not self._on_loop
            and not self._reserved
        ):
            return True
        sync_calls = 0 if self._separate_sync_thread else self._on_slots + self._on_sensitive_thread
        if self._reserved:
            return sync_calls + self._on_loop + self._reserved < self._slots
        return sync_calls + self._on_loop < self._slots or (invocation.entry.is_async and not sync_calls)

    def _put_on_slots(self, invocation: Invocation) -> None:
        invocation.executor = ON_SLOTS
        self._on_slots += 1
        self.sync_slots.put(invocation)

    def _put_on_loop(self, invocation: Invocation) -> None:
        invocation.executor = ON_LOOP
        self._on_loop += 1
        self._cancellation.enforce_deadline(invocation)
        self.async_slots.put(invocation)

    def _sensitive_slot(self) -> Slots:
        if self._sensitive is None:
            self._sensitive = Slots(
                ["sensitive"],
                self._outbox,
                claim=self._table.claim,
                run=self._run,
                shared_slots=self._shared_slots,
                main=None if self._separate_sync_thread else self._main,
            )
        return self._sensitive

    def _run(self, invocation: Invocation) -> Result:
        if invocation.deadline is not None and time.monotonic() >= invocation.deadline:
            return _outcome.stopped_result(invocation.sequence, DEADLINE, deadline_message(invocation))
        return self._runner.new_context().run(self._runner.run, invocation)
