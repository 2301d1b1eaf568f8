"""Runs the generator of a job, and sends the items that it yields."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from typing import Any, Final, NamedTuple, cast

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.worker_v1_pb2 import Result
from snakepit._running import StopRequest
from snakepit._tools import _item_types
from snakepit._tools._durable import mark_final
from snakepit._tools._until_stopped import read_until
from snakepit._values import _chunks, _detail_texts, _encoding, _table_types
from snakepit.errors import Invalid
from snakepit.worker._calls import _failure_log
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._calls._outcome import DEADLINE
from snakepit.worker._jobs._item_sender import ItemSender
from snakepit.worker._wire._item_queue import Item
from snakepit.worker._wire._outbox import Outbox

# The key of the number of items in the metadata of a result.
ITEM_COUNT: Final = "items"
# Marks a result that only repeats a large last item. The node omits it if it is too large to store.
LAST_ITEM: Final = "last_item"
# Marks the call of a job that a streaming call has submitted.
STREAMED: Final = "snakepit_streamed"
_LARGE_ITEM_BYTES: Final = 1024
_CONGESTION_PAUSE_S: Final = 0.002


class Encoded(NamedTuple):
    """An item as it was when it was yielded. The generator may change the object afterwards."""

    value: WireAny
    payload: bytes | None


class LargeLastItem(Encoded):
    """A result that gets the mark `LAST_ITEM`."""


def is_streamed(invocation: Invocation) -> bool:
    """Whether the caller wants items. Any iterator can provide them, and another value is one item."""
    call = invocation.call
    return call.stream or (invocation.entry.supports_streaming and STREAMED in call.metadata)


def mirrors_direct_stream(invocation: Invocation) -> bool:
    """Whether a job's items and result must be those of a direct stream of the same function.

    A limited tool has no direct streams, so its values are those of any job.
    """
    return STREAMED in invocation.call.metadata and not invocation.entry.is_limited


def is_other_iterator(value: object) -> bool:
    """Whether a result is an iterator without `yield`, such as a `map`. Its items are no progress."""
    if isinstance(value, Generator | AsyncGenerator):
        return getattr(value, "__name__", "") == "<genexpr>"
    return isinstance(value, Iterator | AsyncIterator)


def keep_result(items: Iterator[Any], results: list[Any]) -> Iterator[Any]:
    """The same items. If their generator returns a value, it is added to `results`."""
    result = yield from cast("Generator[Any, None, Any]", items)
    if result is not None:
        results.append(result)


def with_idle_timeout(items: Iterator[Any], invocation: Invocation) -> Generator[Any, None, Any]:
    """The same items and result. Raises TimeoutError if the generator stays silent for too long."""
    results: list[Any] = []
    silence = StopRequest()
    yield from read_until(keep_result(items, results), silence, invocation.entry.idle_timeout_s)
    if silence.is_set:
        raise _idle_error(invocation)
    return results[0] if results else None


def _idle_error(invocation: Invocation) -> TimeoutError:
    invocation.has_timed_out = True
    return TimeoutError(f"the job has yielded nothing for {invocation.entry.idle_timeout_s:g} s")


def iterator_error(value: object) -> Invalid:
    """The error for an iterator without `yield`. The job would keep only its last item."""
    error = Invalid(
        f"the tool returned an iterator of the type {type(value).__name__}, but a job has one result",
        hint="return a list, or use yield to show progress",
    )
    return mark_final(error)


class Items:
    """Runs the generator of a job to its end. Its result is what it returns or sets, or else its last item.

    If an atomic generator yields only strings, their concatenation takes the place of the last one. If the
    job mirrors a direct stream, no item becomes its result.
    """

    def __init__(
        self, invocation: Invocation, outbox: Outbox, encode: Callable[[Any], tuple[WireAny, bytes | None]]
    ) -> None:
        self._invocation = invocation
        self._outbox = outbox
        self._encode = encode
        self._last: Item | None = None
        self._sender = ItemSender(outbox)
        entry = invocation.entry
        # Whether strings need no check and no conversion. Models yield thousands of them.
        self._takes_text = entry.results is not None and entry.results.sends_text_as_is
        # A decorator can hide that an atomic tool yields. Such jobs have always had their last item.
        is_declared = entry.supports_streaming or (entry.results is not None and entry.results.is_stream)
        self._texts: list[str] | None = [] if entry.is_atomic and is_declared else None

    def run(self, items: Iterator[Any]) -> Any:
        """Take all items. The caller closes the generator."""
        try:
            while not self._must_stop(items):
                try:
                    item = next(items)
                except StopIteration as end:
                    return self._result() if end.value is None else end.value
                self._show(item)
                while self._sender.is_congested and self._must_wait(items):
                    time.sleep(_CONGESTION_PAUSE_S)
        finally:
            self._sender.flush()
        return None

    async def run_async(self, items: AsyncIterator[Any]) -> Any:
        """The same for an async generator."""
        idle_s = self._invocation.entry.idle_timeout_s
        watchdog = None
        try:
            async with asyncio.timeout(None) as silence:
                if idle_s is not None:
                    self._invocation.steps.active_at = time.monotonic()
                    watchdog = asyncio.create_task(self._expire_when_idle(silence, idle_s))
                async for item in items:
                    if self._must_stop(items):
                        if not self._invocation.entry.is_async:
                            return None
                        # A generator that never awaits gives its cancellation no chance to arrive. It must
                        # arrive now, and not during the generator's cleanup.
                        await asyncio.sleep(0)
                        raise asyncio.CancelledError
                    self._show(item)
                    while self._sender.is_congested and self._must_wait(items):
                        self._invocation.steps.active_at = time.monotonic()
                        await asyncio.sleep(_CONGESTION_PAUSE_S)
                    if watchdog is not None:
                        self._invocation.steps.active_at = time.monotonic()
        except TimeoutError as error:
            if silence.expired():
                raise _idle_error(self._invocation) from error.__cause__
            raise
        finally:
            self._sender.flush()
            if watchdog is not None:
                watchdog.cancel()
        return self._result()

    async def _expire_when_idle(self, silence: asyncio.Timeout, timeout_s: float) -> None:
        while (remaining_s := timeout_s - self._invocation.steps.idle_s()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(remaining_s)
        silence.reschedule(0)

    def _result(self) -> Encoded | None:
        if self._invocation.stated_result or mirrors_direct_stream(self._invocation):
            return None
        results = self._invocation.entry.results
        types = () if results is None else results.item.choices
        # Without any item, only the annotation can tell.
        is_text = self._texts or any(one.hint is str or one.kind == "any" for one in types)
        if self._texts is not None and is_text:
            text = "".join(self._texts).replace(*self._invocation.corrected_text, 1)
            return Encoded(*_encoding.encode(text, name="result"))
        if self._last is None:
            return None
        type_url, value, payload = self._last[2:5]
        kind = LargeLastItem if len(value) + len(payload or b"") > _LARGE_ITEM_BYTES else Encoded
        return kind(WireAny(type_url=type_url, value=value), payload)

    def _must_wait(self, items: object) -> bool:
        """Whether the generator is still ahead of the connection. Slow readers never cause that."""
        return self._outbox.is_congested(self._invocation.sequence) and not self._must_stop(items)

    def _must_stop(self, items: object) -> bool:
        invocation = self._invocation
        # The dispatcher stops async tools by itself.
        if invocation.stop_reason is None and not invocation.entry.is_async:
            is_late = invocation.deadline is not None and time.monotonic() >= invocation.deadline
            late = (DEADLINE, f"the job's time limit of {invocation.timeout_ms} ms has passed")
            invocation.stop_reason = late if is_late else invocation.requested_stop
            if is_late:
                _failure_log.timed_out(invocation, self._outbox.post, items)
        return invocation.stop_reason is not None

    def _show(self, item: Any) -> None:
        invocation = self._invocation
        is_token = type(item) is str and self._takes_text
        data = item if is_token else _chunks.parts(item)[0]
        try:
            if is_token:
                (type_url, value), payload = _encoding.encode_text(data), None
            else:
                encoded, payload = self._encode(data)
                type_url, value = encoded.type_url, encoded.value
        except Invalid as error:
            mark_final(error)
            raise
        if self._texts is not None and isinstance(data, str):
            self._texts.append(data)
        else:
            self._texts = None
        invocation.item_count += 1
        sent = self._last = invocation.sequence, invocation.item_count, type_url, value, payload
        if not is_token and (invocation.table_types or invocation.details):
            types = {_table_types.KEY: invocation.table_types, _detail_texts.RESULT_KEY: invocation.details}
            type_url = _item_types.with_metadata(type_url, {key: text for key, text in types.items() if text})
            sent = (*sent[:2], type_url, value, payload)
        self._sender.add(sent)


def add_item_count(result: Result, invocation: Invocation) -> None:
    """Say in the result of a job how many items it has had, so that their readers notice missing ones."""
    entry = invocation.entry
    may_yield = entry.results is not None and entry.results.is_stream
    if invocation.job is not None and (may_yield or invocation.item_count):
        result.metadata[ITEM_COUNT] = str(invocation.item_count)
