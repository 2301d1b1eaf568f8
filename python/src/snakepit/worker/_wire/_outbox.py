"""Sends messages to the node.

Results and items are collected while the previous write is in progress. Tokens are far more frequent, so
each job holds them back until a timer that all jobs share.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextvars import Context
from typing import Final

from snakepit._proto.worker_v1_pb2 import Chunk, FromWorker, Result, Results
from snakepit.worker._wire._item_queue import Item, ItemQueue, fill_progress, split_runs

BATCH_MAX: Final = 64
BATCH_BYTES_MAX: Final = 1024 * 1024
# How long the tokens of a job or a step wait for its next ones.
DRAFT_INTERVAL_S: Final = 0.04
# A saturated worker produces each stream's tokens slowly. With a fixed interval, every token would become an
# update of its own, and add to the load on the worker, the nodes and the reader.
_UPDATES_PER_S: Final = 1000
DRAFT_INTERVAL_S_MAX: Final = 0.25


class Outbox:
    """Passes results and chunks from any thread to one writer on the loop, in order.

    Its size is limited by the credits that the node has given for calls and chunks. If a stream breaks,
    unwritten messages are sent on the next one. `next_extra` returns messages to send after all results.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_result: Callable[[int], None],
        next_extra: Callable[[], FromWorker | None] | None = None,
    ) -> None:
        self._loop = loop
        # A new context, because the context of the waking call would keep that call's arguments in memory.
        self._context = Context()
        self._on_result = on_result
        self._posted: deque[Result | Chunk] = deque()
        self._woken = False
        # Whether the loop may have items that it has not written yet.
        self._is_writing = False
        self._ready: deque[Result | Chunk] = deque()
        self._control: deque[FromWorker] = deque()
        self._last: FromWorker | None = None
        self._has_work = asyncio.Event()
        self._next_extra = next_extra or _nothing
        self._batch_bytes_max = BATCH_BYTES_MAX
        self._item_bytes_max = BATCH_BYTES_MAX
        # By call, the number of written chunks for which the node has not given a new credit.
        self._unacknowledged: dict[int, int] = {}
        self._discarded: set[int] = set()
        self._items = ItemQueue()
        # Whether the node reads `Progress.earlier_values`.
        self.sends_runs = False
        self._draft_flushes: deque[Callable[[], None]] = deque()
        self._are_drafts_planned = False
        self._draft_interval_s = DRAFT_INTERVAL_S
        self._item_sent_at = -math.inf

    def post(self, item: Result | Chunk) -> None:
        """Send a result or a chunk. Can be called from any thread."""
        self._posted.append(item)
        self.wake()

    def enqueue(self, item: Result | Chunk) -> None:
        """Add a result or a chunk without waking the loop. The next `post`, `wake` or `collect` sends it."""
        self._posted.append(item)

    def wake(self) -> None:
        """Let the loop collect what was added. Can be called from any thread."""
        if not self._woken:
            self._woken = True
            # If the loop has ended, the result cannot be sent.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self.collect, context=self._context)

    def send_item(self, item: Item, value_bytes: int) -> bool:
        """Send an item of a job, unless it is too large. Can be called from any thread.

        Returns `is_congested` for its job.
        """
        if value_bytes > self._item_bytes_max:
            return False
        self._item_sent_at = time.monotonic()
        self._items.add(item, value_bytes)
        self.wake()
        return self._items.is_full_for(item[0])

    @property
    def is_quiet(self) -> bool:
        """Whether no job has sent an item lately. Otherwise, the next one waits to share a message."""
        return time.monotonic() - self._item_sent_at >= DRAFT_INTERVAL_S

    def is_congested(self, sequence: int) -> bool:
        """Whether a job must wait for the connection before it yields again. For any thread."""
        return self._items.is_full_for(sequence)

    def flush_drafts_later(self, flush: Callable[[], None]) -> None:
        """Call a function on the loop when the next updates are due. Can be called from any thread.

        All jobs share the timer, so that their items and drafts share a message, and their watches a read
        barrier. It is on the connection's loop, so a tool that blocks its own loop holds nothing back.
        """
        self._draft_flushes.append(flush)
        if not self._are_drafts_planned:
            self._are_drafts_planned = True
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(
                    self._loop.call_later, self._draft_interval_s, self._flush_drafts, context=self._context
                )

    def _flush_drafts(self) -> None:
        share_s = len(self._draft_flushes) / _UPDATES_PER_S
        self._draft_interval_s = max(DRAFT_INTERVAL_S, min(share_s, DRAFT_INTERVAL_S_MAX))
        self._are_drafts_planned = False
        # The loop is awake, so `send_item` need not wake it.
        self._woken = True
        for _ in range(len(self._draft_flushes)):
            self._draft_flushes.popleft()()
        self.collect()

    def send(self, message: FromWorker) -> None:
        """Send a message before all waiting results. Call it from the loop."""
        self._is_writing = True
        self._control.append(message)
        self._has_work.set()

    def limit_messages(self, bytes_max: int) -> None:
        """Limit the size of batches with several results. Call it from the loop."""
        self._batch_bytes_max = min(BATCH_BYTES_MAX, bytes_max // 2)
        self._item_bytes_max = bytes_max // 2

    def acknowledge_chunks(self, sequence: int, chunks: int) -> None:
        """Record that the node has received more chunks of a call. Call it from the loop."""
        remaining = self._unacknowledged.get(sequence, 0) - chunks
        if remaining > 0:
            self._unacknowledged[sequence] = remaining
        else:
            self._unacknowledged.pop(sequence, None)

    def restart(self) -> list[int]:
        """Prepare for a new stream after the old one broke. Call it from the loop.

        Returns the calls whose chunks may have been lost. Nothing more is sent for them.
        """
        self.collect()
        self._control.clear()
        broken_streams = list(self._unacknowledged)
        self._unacknowledged.clear()
        answered = {item.sequence for item in self._ready if isinstance(item, Result)}
        self._discarded.update(sequence for sequence in broken_streams if sequence not in answered)
        self._ready = deque(item for item in self._ready if item.sequence not in broken_streams)
        return broken_streams

    def unsent(self) -> list[int]:
        """The calls whose results are waiting to be written. Call it from the loop."""
        self.collect()
        return [item.sequence for item in self._ready if isinstance(item, Result)]

    @property
    def finishing(self) -> bool:
        """Whether `finish` was called."""
        return self._last is not None

    def will_send_result(self, sequence: int) -> bool:
        """Whether the result of a call will be sent."""
        return sequence not in self._discarded

    def finish(self, last: FromWorker) -> None:
        """Stop the writer after everything is written, and `last` at the end. Call it from the loop."""
        self.collect()
        self._last = last
        self._has_work.set()

    async def write_all(self, write: Callable[[FromWorker], Awaitable[None]]) -> None:
        """Write until `finish` is called. Raises the writer's exception if the stream breaks."""
        self._has_work.set()
        while True:
            await self._has_work.wait()
            if self._control:
                await write(self._control.popleft())
            elif self._ready or self._items.is_busy:
                if self._items.is_busy:
                    await self._write_items(write)
                if self._ready:
                    await self._write_batch(write)
            elif (message := self._next_extra()) is not None:
                await write(message)
            elif self._last is not None:
                await write(self._last)
                return
            else:
                self._is_writing = False
                self._has_work.clear()

    async def _write_items(self, write: Callable[[FromWorker], Awaitable[None]]) -> None:
        try:
            for items in self._items.take(self._batch_bytes_max):
                message = FromWorker()
                add_progress = message.results.progress.add
                for item in items if self.sends_runs else split_runs(items):
                    fill_progress(add_progress(), item)
                await write(message)
        finally:
            self._items.written()
        if self._items.is_busy:
            # A generator can keep this busy, and writing need not suspend it.
            await asyncio.sleep(0)

    async def _write_batch(self, write: Callable[[FromWorker], Awaitable[None]]) -> None:
        has_chunks = bool(self._unacknowledged)
        batch = self._batch()
        if not batch.results and not batch.chunks:
            return
        try:
            await write(FromWorker(results=batch))
        except ConnectionError:
            # The stream broke before the reader noticed it. A result must not outlive lost chunks.
            if not has_chunks and not batch.chunks:
                self._ready.extendleft(reversed(batch.results))
            raise

    def collect(self) -> None:
        """Take over the items that threads have added, and report each result. Call it from the loop."""
        self._woken = False
        self._is_writing = True
        for item in self._pop_posted():
            if not self._discarded or item.sequence not in self._discarded:
                self._ready.append(item)
            elif isinstance(item, Result):
                self._discarded.discard(item.sequence)
            if isinstance(item, Result):
                self._on_result(item.sequence)
        self._has_work.set()

    @property
    def has_only_one(self) -> bool:
        """Whether one item waits, and all earlier ones are written. `collect` needs this order of checks."""
        return len(self._posted) == 1 and not self._is_writing

    def write_from_thread(self, send: Callable[[FromWorker], None]) -> bool:
        """Write the waiting results. For a slot's thread, under the table's lock, while no call streams.

        Returns False if the loop must write them, because the stream broke or there are other messages.
        """
        items = self._pop_posted()
        # In this order, because another thread can add a job's last items and then its result.
        if self._discarded or self._unacknowledged or self._items.is_busy or Chunk in map(type, items):
            self._posted.extendleft(reversed(items))
            return False
        try:
            for message in self._messages(items):
                send(message)
        except ConnectionError:
            self._posted.extendleft(reversed(items))
            return False
        for item in items:
            self._on_result(item.sequence)
        return True

    def _messages(self, items: list[Result | Chunk]) -> Iterator[FromWorker]:
        """The messages with these results."""
        message, size = FromWorker(), 0
        is_single = len(items) == 1
        for item in items:
            # Computing the size costs as much as encoding, so it is skipped for a single item.
            size += 0 if is_single else item.ByteSize()
            count = len(message.results.results)
            if count and (count >= BATCH_MAX or size > self._batch_bytes_max):
                yield message
                message, size = FromWorker(), item.ByteSize()
            if isinstance(item, Result):
                message.results.results.append(item)
            else:
                message.results.chunks.append(item)
        if items:
            yield message

    def _pop_posted(self) -> list[Result | Chunk]:
        """Remove all added items. Other threads may remove items at the same time."""
        posted, items = self._posted, []
        try:
            while posted:
                items.append(posted.popleft())
        except IndexError:
            pass
        return items

    def _batch(self) -> Results:
        batch = Results()
        ready = self._ready
        size = count = 0
        held: list[Result | Chunk] = []
        while ready:
            if self._items.is_busy and self._items.has(ready[0].sequence):
                held.append(ready.popleft())
                continue
            size += ready[0].ByteSize()
            if count and (count >= BATCH_MAX or size > self._batch_bytes_max):
                break
            item = ready.popleft()
            count += 1
            if isinstance(item, Result):
                batch.results.append(item)
                if self._unacknowledged:
                    self._unacknowledged.pop(item.sequence, None)
            else:
                batch.chunks.append(item)
                self._unacknowledged[item.sequence] = self._unacknowledged.get(item.sequence, 0) + 1
        ready.extendleft(reversed(held))
        return batch


def _nothing() -> None:
    return None
