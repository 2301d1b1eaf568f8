"""What differs if a call is an attempt of a job: its generator sends items, and its error can be final."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from datetime import timedelta
from typing import Any, Final, NamedTuple, cast

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.snakepit_bridge_pb2 import ToolError
from snakepit._proto.worker_v1_pb2 import Progress, Result
from snakepit._running import PACING_SINCE, StopRequest, warn_once
from snakepit._tools._durable import RetryLater, mark_final
from snakepit._tools._until_stopped import read_on_thread
from snakepit._values import _chunks, _encoding
from snakepit._values._durations import to_ms
from snakepit.errors import CircuitOpen, Invalid, Refused
from snakepit.worker import _failure_log
from snakepit.worker._invocation import Invocation
from snakepit.worker._item_queue import Item, fill_progress
from snakepit.worker._outbox import Outbox
from snakepit.worker._outcome import DEADLINE

# Nodes show no larger item as progress.
PROGRESS_BYTES_MAX: Final = 64 << 10
# The key of the number of items in the metadata of a result.
ITEM_COUNT: Final = "items"


class Encoded(NamedTuple):
    """An item as it was when it was yielded. The generator may change the object afterwards."""

    value: WireAny
    payload: bytes | None


def require_job(invocation: Invocation) -> None:
    """Raise Refused if a durable tool would run without the guarantees that its author relies on."""
    call = invocation.call
    if invocation.entry.has_rate and call.job.node_version < PACING_SINCE:
        raise Refused(
            f"the tool {call.tool} did not run, because this run would not count towards its rate limit",
            hint="submit it, after upgrading all nodes of the cluster",
        )
    if call.HasField("job"):
        return
    if call.stream and not invocation.entry.is_serial:
        warn_once(
            f"the stream of the durable tool {call.tool} is no job, so it has no retries or stored steps, "
            "and ends with its caller; hint: submit the tool and read job.stream(), or make it serial"
        )
        return
    if call.stream:
        raise Refused(f"the serial tool {call.tool} cannot be a stream", hint="call or submit it")
    raise Refused(
        f"the durable tool {call.tool} did not run, because its node has not made the call a job",
        hint="call it again" if call.may_submit else "upgrade all nodes of the cluster",
    )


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
    """The same items and result. A generator that stays silent for too long is abandoned on its thread."""
    results: list[Any] = []
    silence = StopRequest()
    yield from read_on_thread(keep_result(items, results), silence, invocation.entry.idle_timeout_s)
    if silence.is_set:
        raise _idle_error(invocation)
    return results[0] if results else None


def _idle_error(invocation: Invocation) -> TimeoutError:
    invocation.has_timed_out = True
    return TimeoutError(f"the job has yielded nothing for {invocation.entry.idle_timeout_s:g} s")


def may_finish_steps(invocation: Invocation, error: BaseException) -> bool:
    """Whether an attempt has failed or is suspended, rather than cancelled."""
    return invocation.job is not None and (isinstance(error, Exception) or invocation.steps.wait is not None)


async def finish_steps(invocation: Invocation) -> None:
    """Wait for the steps of a failed attempt. Once its result is sent, the node would refuse theirs."""
    await invocation.steps.finish(
        lambda: invocation.stop_reason or invocation.requested_stop or invocation.has_timed_out
    )


def iterator_error(value: object) -> Invalid:
    """The error for such a result. The job would keep only its last item."""
    error = Invalid(
        f"the tool returned an iterator of the type {type(value).__name__}, but a job has one result",
        hint="return a list, or use yield to show progress",
    )
    return mark_final(error)


class Items:
    """Runs the generator of a job to its end. Its result is what it returns or sets, or else its last item.

    If an atomic generator yields only strings, their concatenation takes the place of the last one.
    """

    def __init__(
        self, invocation: Invocation, outbox: Outbox, encode: Callable[[Any], tuple[WireAny, bytes | None]]
    ) -> None:
        self._invocation = invocation
        self._outbox = outbox
        self._encode = encode
        self._last: Item | None = None
        self._sends_all = invocation.call.job.wants_items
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
        finally:
            self._outbox.end_progress(self._invocation.sequence)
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
                    if watchdog is not None:
                        self._invocation.steps.active_at = time.monotonic()
        except TimeoutError as error:
            if silence.expired():
                raise _idle_error(self._invocation) from error.__cause__
            raise
        finally:
            if watchdog is not None:
                watchdog.cancel()
            self._outbox.end_progress(self._invocation.sequence)
        return self._result()

    async def _expire_when_idle(self, silence: asyncio.Timeout, timeout_s: float) -> None:
        while (remaining_s := timeout_s - self._invocation.steps.idle_s()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(remaining_s)
        silence.reschedule(0)

    def _result(self) -> Encoded | None:
        if self._invocation.stated_result:
            return None
        results = self._invocation.entry.results
        types = () if results is None else results.item.choices
        # Without any item, only the annotation can tell.
        is_text = self._texts or any(one.hint is str or one.kind == "any" for one in types)
        if self._texts is not None and is_text:
            return Encoded(*_encoding.encode("".join(self._texts), name="result"))
        if self._last is None:
            return None
        _, _, type_url, value, payload = self._last
        return Encoded(WireAny(type_url=type_url, value=value), payload)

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
        # Older nodes get a sample of the items, without numbers.
        number = invocation.item_count if self._sends_all else 0
        self._last = invocation.sequence, number, type_url, value, payload
        size = len(value) + len(payload) if payload else len(value)
        if self._sends_all:
            self._outbox.send_item(self._last, size)
        elif size <= PROGRESS_BYTES_MAX:
            self._outbox.show_progress(fill_progress(Progress(), self._last))


def add_item_count(result: Result, invocation: Invocation) -> None:
    """Say in the result of a job how many items it has had, so that their readers notice missing ones."""
    entry = invocation.entry
    may_yield = entry.results is not None and entry.results.is_stream
    if invocation.call.job.wants_items and (may_yield or invocation.item_count):
        result.metadata[ITEM_COUNT] = str(invocation.item_count)


def has_finished(result: Result, invocation: Invocation) -> bool:
    """Whether an attempt has succeeded, as far as its worker can know. Only the node sees conflicts."""
    request = invocation.stop_request
    is_stopped = invocation.stop_reason or invocation.requested_stop or (request and request.is_set)
    return result.success and not is_stopped and invocation.draft is None


def add_wishes(message: ToolError, error: BaseException, invocation: Invocation) -> None:
    """Tell the node whether and when the exception wants another attempt."""
    entry = invocation.entry
    needs_session = entry.session_parameter is not None and not entry.accepts_no_session
    message.no_retry = isinstance(error, Invalid) and needs_session and not invocation.call.session_id
    causes = _leaves(error)
    message.postpone = all(isinstance(cause, RetryLater) for cause in causes)
    for cause in causes if message.postpone else [error]:
        _add_attributes(message, cause)


def _leaves(error: BaseException) -> list[BaseException]:
    """The exceptions in a group, such as that of a `TaskGroup`, or else the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in _leaves(member)]
    return [error]


def _add_attributes(message: ToolError, error: BaseException) -> None:
    # The attributes can be properties that raise, or mean something else.
    with contextlib.suppress(Exception):
        message.no_retry |= getattr(error, "retry", None) is False
    with contextlib.suppress(Exception):
        after_s = getattr(error, "retry_after_s", None)
        if isinstance(after_s, timedelta):
            after_s = after_s.total_seconds()
        elif isinstance(after_s, str):
            after_s = _seconds_in_header(after_s)
        # For an open circuit, 0 means that the time is not known.
        if after_s is not None and (after_s or not isinstance(error, CircuitOpen)):
            message.retry_after_ms = max(message.retry_after_ms, to_ms("retry_after_s", after_s))


def _seconds_in_header(text: str) -> float:
    """The pause that the value of a header Retry-After asks for. It is a number or a date."""
    with contextlib.suppress(ValueError):
        return float(text)
    # Workers start sooner without this module.
    from email.utils import parsedate_to_datetime

    return max(0.0, parsedate_to_datetime(text).timestamp() - time.time())
