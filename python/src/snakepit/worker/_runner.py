"""Runs a call: decodes its arguments, creates the instance, calls the tool and encodes the result."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import threading
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, Final, TypeVar

from snakepit._client._sent_values import Sent
from snakepit._client._session import Session
from snakepit._proto.worker_v1_pb2 import Chunk, Result
from snakepit._running import current, runs_jobs
from snakepit._tools._callables import take_places
from snakepit._tools._durable import mark_final
from snakepit._transport import _trace_context
from snakepit._values import _encoding, _tool_errors
from snakepit.errors import Exhausted, Invalid, Refused
from snakepit.worker import _atomic, _children, _failure_log, _jobs, _outcome, _stop_iteration
from snakepit.worker._callbacks import Callbacks
from snakepit.worker._chains import Chain, Chains
from snakepit.worker._constructor import Creations
from snakepit.worker._entries import Entry
from snakepit.worker._host import Host
from snakepit.worker._interface import interface_of
from snakepit.worker._invocation import AsyncCredits, Invocation, SyncCredits
from snakepit.worker._main_thread import MainThread
from snakepit.worker._outbox import Outbox
from snakepit.worker._telemetry import Telemetry
from snakepit.worker._tool_loop import ToolLoop

T = TypeVar("T")

# Types that need not be awaited or iterated. Most results have one of them.
_PLAIN_TYPES: Final = frozenset((type(None), bool, int, float, str, bytes, list, tuple, dict))
_END: Final = object()


class Runner:
    """Runs all calls of one worker. `run` is for threads, `run_async` for the tools' loop."""

    def __init__(
        self,
        host: Host,
        callbacks: Callbacks,
        outbox: Outbox,
        tools: ToolLoop,
        bytes_max: int,
        *,
        telemetry: Telemetry | None = None,
        main: MainThread | None = None,
        one_slot: bool = False,
        logs_failures: bool = True,
    ) -> None:
        self._host = host
        self._interface = interface_of(host)
        self._callbacks = callbacks
        self._outbox = outbox
        self._tools = tools
        self._telemetry = telemetry or Telemetry()
        self._bytes_max = bytes_max
        self._main = main
        self._logs_failures = logs_failures
        # With several slots, blocking code must not run on the loop, because other tools run there.
        self._to_thread = _call if one_slot else asyncio.to_thread
        self._worker_instance: Any = None
        self._creations = Creations(host.name)
        self._chains = Chains()

    def limit_messages(self, bytes_max: int) -> None:
        """Set the node's limit, if it is lower than ours."""
        self._bytes_max = bytes_max

    async def start(self) -> None:
        """Create and initialise the instance that lives as long as the worker, if the adapter has one."""
        if self._host.per_worker:
            await self._run_on_main(self._create_worker_instance)

    async def check_constructor(self) -> None:
        """If each call creates an instance, try one now, so that a broken one fails the start."""
        if not self._host.per_worker:
            # An instance that asks for the running call is refused, and can only be tried in a call.
            with contextlib.suppress(Refused):
                await self._run_on_main(self._try_constructor)

    def _try_constructor(self) -> None:
        async def on_loop() -> Any:
            return self._host.new_instance()

        try:
            instance = self._host.new_instance()
        except RuntimeError:
            # For async tools, it may rely on a running event loop.
            if not self._host.is_async:
                raise
            instance = self._tools.run(on_loop())
        # The hooks of such an adapter may rely on the context, which only a call has.
        with contextlib.suppress(Exception if self._host.expects_context else Refused):
            try:
                self._run_hook(getattr(instance, "initialize", None))
            finally:
                self._run_hook(getattr(instance, "cleanup", None))

    def start_here(self) -> None:
        """Like `start`, on this thread, for callers without an event loop."""
        if self._host.per_worker:
            self._create_worker_instance()

    def stop_here(self) -> None:
        """Like `stop`, on this thread."""
        self._run_hook(getattr(self._worker_instance, "cleanup", None))

    def share_with(self, other: Runner) -> None:
        """Use the instance of another runner, which remains responsible for its cleanup."""
        self._worker_instance = other._worker_instance

    async def stop(self) -> None:
        """Clean up the instance that lives as long as the worker."""
        cleanup = getattr(self._worker_instance, "cleanup", None)
        if cleanup is not None:
            await self._run_on_main(lambda: self._run_hook(cleanup))

    async def _run_on_main(self, function: Callable[[], None]) -> None:
        """Run a function on the main thread, or on any thread if the main thread is not ours."""
        call = functools.partial(_stop_iteration.call, function)
        if self._main is None:
            await asyncio.to_thread(call)
        else:
            await asyncio.wrap_future(self._main.submit(call))

    def _create_worker_instance(self) -> None:
        instance = self._host.new_instance()
        self._run_hook(getattr(instance, "initialize", None))
        self._worker_instance = instance

    # --- on a thread ---

    def run(self, invocation: Invocation) -> Result:
        """Run a sync tool on this thread, in a context of its own, and send its chunks. Never raises."""
        start_ns = time.perf_counter_ns()
        chain = None
        if invocation.call.chain and (chain := self._chains.take(invocation.call)) is None:
            return _returned_link(invocation)
        self._begin(invocation, chain)
        try:
            value = self._run_with_instance(invocation, self._interface.context(invocation))
            if invocation.stop_reason is not None:
                result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
            else:
                result = self._value_result(invocation, value, start_ns)
            _children.end_if_child()
        except BaseException as error:
            _children.end_if_child(error)
            result = _exception_result(invocation, error, start_ns)
        return self._end(invocation, chain, result, start_ns)

    def _run_with_instance(self, invocation: Invocation, context: Any) -> Any:
        is_new = self._worker_instance is None
        start_ns = ready_ns = time.perf_counter_ns()
        instance = self._host.new_instance() if is_new else self._worker_instance
        try:
            self._run_hook(self._interface.prepare(instance, context))
            if is_new:
                self._run_hook(getattr(instance, "initialize", None))
                ready_ns = time.perf_counter_ns()
            return self._resolve(invocation, self._call(invocation, instance, context))
        except BaseException as error:
            if _jobs.may_finish_steps(invocation, error) and invocation.steps.running:
                self._tools.run(_jobs.finish_steps(invocation))
            raise
        finally:
            if is_new:
                self._creations.check(start_ns, ready_ns)
                self._run_hook(getattr(instance, "cleanup", None))

    def _resolve(self, invocation: Invocation, value: Any) -> Any:
        """The final value of a call. Awaits awaitables, and sends the items of generators."""
        if type(value) in _PLAIN_TYPES and not invocation.call.stream:
            return value
        if _must_await(value):
            value = self._tools.run(_await(value))
        if invocation.job is not None and _jobs.is_other_iterator(value):
            self._tools.run(_discard(value))
            raise _jobs.iterator_error(value)
        if isinstance(value, AsyncIterator):
            return self._tools.run(self._stream_async(invocation, value))
        if isinstance(value, Iterator):
            return self._stream(invocation, value)
        if invocation.call.stream:
            return self._stream(invocation, iter((value,)))
        return value

    def _stream(self, invocation: Invocation, items: Iterator[Any]) -> Any:
        """Send a generator's items as the node has room. The result is the generator's return value."""
        if invocation.job is not None:
            if invocation.entry.idle_timeout_s is not None:
                items = _jobs.with_idle_timeout(items, invocation)
            try:
                return _jobs.Items(
                    invocation, self._outbox, self._interface.encoder(invocation, item=True)
                ).run(items)
            finally:
                _close(items)
        if not invocation.call.stream:
            _close(items)
            return self._interface.unexpected_stream(_explain_stream(invocation.entry))
        credits = invocation.credits
        assert isinstance(credits, SyncCredits)  # noqa: S101
        number = 0
        try:
            while invocation.stop_reason is None:
                try:
                    item = next(items)
                except StopIteration as end:
                    return end.value
                chunk = self._chunk(invocation, number, item)
                if not credits.take():
                    break
                self._outbox.post(chunk)
                number += 1
        finally:
            _close(items)
        return None

    def _run_hook(self, hook: Callable[[], Any] | None) -> None:
        if hook is None:
            return
        outcome = hook()
        if outcome is not None and inspect.isawaitable(outcome):
            self._tools.run(_await(outcome))

    # --- on the tools' loop ---

    async def run_async(self, invocation: Invocation) -> Result:
        """Run an async tool on this loop. Raises only cancellations that the node did not request."""
        start_ns = time.perf_counter_ns()
        chain = None
        if invocation.call.chain and (chain := self._chains.take(invocation.call)) is None:
            return _returned_link(invocation)
        self._begin(invocation, chain)
        try:
            value = await self._run_with_instance_async(invocation, self._interface.context(invocation))
            if invocation.job is not None and invocation.stop_reason is not None:
                # The tool has caught its cancellation, so its value may be incomplete.
                result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
            else:
                result = self._value_result(invocation, value, start_ns)
        except asyncio.CancelledError as error:
            _children.end_if_child(error)
            if invocation.stop_reason is None:
                result = _exception_result(invocation, error, start_ns)
            else:
                result = _outcome.stopped_result(invocation.sequence, *invocation.stop_reason, start_ns)
        except BaseException as error:
            _children.end_if_child(error)
            result = _exception_result(invocation, error, start_ns)
        _children.end_if_child()
        return self._end(invocation, chain, result, start_ns)

    async def _run_with_instance_async(self, invocation: Invocation, context: Any) -> Any:
        is_new = self._worker_instance is None
        start_ns = ready_ns = time.perf_counter_ns()
        instance = self._host.new_instance() if is_new else self._worker_instance
        try:
            await self._run_hook_async(self._interface.prepare(instance, context))
            if is_new:
                await self._run_hook_async(getattr(instance, "initialize", None))
                ready_ns = time.perf_counter_ns()
            return await self._resolve_async(invocation, self._call(invocation, instance, context))
        except BaseException as error:
            if _jobs.may_finish_steps(invocation, error):
                await _jobs.finish_steps(invocation)
            raise
        finally:
            if is_new:
                self._creations.check(start_ns, ready_ns)
                await self._run_hook_async(getattr(instance, "cleanup", None))

    async def _resolve_async(self, invocation: Invocation, value: Any) -> Any:
        if _must_await(value):
            value = await value
        if invocation.job is not None and _jobs.is_other_iterator(value):
            await _discard(value)
            raise _jobs.iterator_error(value)
        if isinstance(value, AsyncIterator):
            return await self._stream_async(invocation, value)
        if isinstance(value, Iterator):
            results: list[Any] = []
            # The wrapper would not close other iterators at their end, such as files.
            may_return = invocation.job is not None or isinstance(value, Generator)
            items = _jobs.keep_result(value, results) if may_return else value
            last = await self._stream_async(invocation, _iterate_in_thread(items, self._to_thread))
            return self._returned(invocation, results[0]) if results else last
        if invocation.call.stream:
            return await self._stream_async(invocation, _iterate_in_thread(iter((value,)), self._to_thread))
        return value

    def _returned(self, invocation: Invocation, value: Any) -> Any:
        """What the generator of an async tool has returned. If it cannot be sent, a stream drops it."""
        results = invocation.entry.results
        if invocation.job is not None or (results is not None and results.typed):
            return value
        with contextlib.suppress(Exception):
            encoded, payload = self._interface.encoder(invocation)(value)
            if len(encoded.value) + len(payload or b"") <= self._bytes_max - _outcome.FRAME_BYTES:
                return _jobs.Encoded(encoded, payload)
        return None

    async def _stream_async(self, invocation: Invocation, items: AsyncIterator[Any]) -> Any:
        if invocation.job is not None:
            try:
                return await _jobs.Items(
                    invocation, self._outbox, self._interface.encoder(invocation, item=True)
                ).run_async(items)
            finally:
                await _aclose(items)
        if not invocation.call.stream:
            await _aclose(items)
            return self._interface.unexpected_stream(_explain_stream(invocation.entry))
        number = 0
        try:
            async for item in items:
                if invocation.stop_reason is not None and invocation.entry.is_async:
                    # A generator that never awaits gives its cancellation no chance to arrive. It must arrive
                    # now, and not during the generator's cleanup.
                    await asyncio.sleep(0)
                    raise asyncio.CancelledError
                chunk = self._chunk(invocation, number, item)
                # If a sync function returned an async generator, it waits for credits on a thread.
                if isinstance(invocation.credits, AsyncCredits):
                    await invocation.credits.take()
                elif invocation.credits is not None and not await asyncio.to_thread(invocation.credits.take):
                    break
                self._outbox.post(chunk)
                number += 1
        finally:
            await _aclose(items)

    async def _run_hook_async(self, hook: Callable[[], Any] | None) -> None:
        if hook is None:
            return
        outcome = hook() if inspect.iscoroutinefunction(hook) else await self._to_thread(hook)
        if inspect.isawaitable(outcome):
            await outcome

    # --- threads and the loop ---

    def _begin(self, invocation: Invocation, chain: Chain | None) -> None:
        if invocation.entry.is_atomic and invocation.call.atomic:
            invocation.sent = Sent(invocation.call, {} if chain is None else chain.changes)
        invocation.thread = threading.get_ident()
        invocation.callbacks = self._callbacks
        invocation.telemetry = self._telemetry
        if self._telemetry.on:
            self._telemetry.call_started(invocation)
        if invocation.stop_request is not None:
            runs_jobs.set()
        # Every call has its own context, so the variables need not be reset.
        current.set(invocation)
        _trace_context.make_current(invocation.call)

    def _value_result(self, invocation: Invocation, value: Any, start_ns: int) -> Result:
        if value is None and invocation.stated_result:
            value = invocation.stated_result[0]
        encode: Callable[[Any], Any] = (
            tuple if type(value) is _jobs.Encoded else self._interface.encoder(invocation)
        )
        if value is None and invocation.call.stream:
            # The formats of earlier Snakepit releases have no null, and would end each stream with a text.
            encode = _encoding.encode
        try:
            result = _outcome.value_result(invocation.sequence, value, start_ns, self._bytes_max, encode)
            if invocation.draft is not None:
                _atomic.add_changes(result, invocation.draft, invocation, self._bytes_max)
        except (Invalid, Exhausted) as error:
            mark_final(error)
            raise
        if not result.success and invocation.job is not None:
            # It is too large.
            result.error.no_retry = True
        return result

    def _end(self, invocation: Invocation, chain: Chain | None, result: Result, start_ns: int) -> Result:
        invocation.thread = 0
        if invocation.job is not None and invocation.steps.wait and invocation.stop_reason is None:
            result = Result(
                sequence=result.sequence,
                error=invocation.steps.wait,
                execution_time_us=result.execution_time_us,
            )
        if invocation.draft is not None:
            if invocation.sent is not None:
                result = _atomic.add_reads(result, invocation.draft, invocation.sent, self._bytes_max)
            result.outdated = invocation.draft.is_outdated
        if chain is not None:
            self._chains.give_back(chain, invocation, result)
        invocation.sent = None
        if invocation.job is not None:
            _jobs.add_item_count(result, invocation)
            invocation.has_finished = _jobs.has_finished(result, invocation)
        if invocation.output is not None:
            invocation.output.fill(result, self._bytes_max - _outcome.FRAME_BYTES)
        if self._telemetry.on:
            self._telemetry.call_ended(invocation, result, start_ns)
        if not result.success:
            error, invocation.error = invocation.error, None
            if self._logs_failures:
                _failure_log.failed(invocation, result, error)
        return result

    def _call(self, invocation: Invocation, instance: Any, context: Any) -> Any:
        entry, call = invocation.entry, invocation.call
        if entry.is_durable:
            _jobs.require_job(invocation)
        try:
            arguments = self._interface.arguments(call, entry)
        except Invalid as error:
            mark_final(error)
            invocation.rejected_arguments = True
            raise
        if entry.dispatches:
            return instance.execute_tool(tool_name=call.tool, arguments=arguments, context=context)
        if entry.session_parameter is not None:
            arguments[entry.session_parameter] = _session_of(invocation)
        # Use the instance, so that static and class methods are bound correctly.
        function = getattr(instance, entry.attribute) if self._host.is_class else entry.function
        try:
            if entry.places:
                return function(*take_places(arguments, entry.places), **arguments)
            return function(**arguments)
        except TypeError as error:
            # Without a frame of the tool, an argument is missing or unknown.
            if error.__traceback__ is not None and error.__traceback__.tb_next is None:
                mark_final(error)
                # A function in C has no frame either.
                invocation.rejected_arguments = inspect.isfunction(getattr(function, "__func__", function))
            raise

    def _chunk(self, invocation: Invocation, number: int, item: object) -> Chunk:
        call = invocation.call
        data, is_final, metadata = self._interface.chunk(invocation, item)
        if len(data) > self._bytes_max // 2:
            raise Exhausted(_outcome.too_large_message("a chunk", len(data), self._bytes_max // 2))
        return Chunk(
            sequence=call.sequence,
            chunk_id=f"{call.tool}-{number}",
            data=data,
            metadata=metadata,
            is_final=is_final,
        )


def _exception_result(invocation: Invocation, error: BaseException, start_ns: int) -> Result:
    invocation.error = error
    result = _outcome.exception_result(invocation.sequence, error, start_ns)
    if invocation.rejected_arguments:
        result.error.details.update(_tool_errors.REJECTED_ARGUMENTS)
    if invocation.job is not None:
        _jobs.add_wishes(result.error, error, invocation)
    return result


def _returned_link(invocation: Invocation) -> Result:
    return _outcome.stopped_result(invocation.sequence, _outcome.CANCELLED, "the chain of the call is broken")


def _session_of(invocation: Invocation) -> Any:
    """What the tool gets as its parameter for the session."""
    if invocation.entry.accepts_no_session and not invocation.call.session_id:
        return None
    if invocation.entry.is_atomic:
        return _atomic.begin(invocation)
    return invocation.session if invocation.entry.session_type is Session else invocation.async_session


def _explain_stream(entry: Entry) -> str:
    """The message for a stream that the call does not expect."""
    # Nodes refuse streaming calls of other tools.
    mark = "" if entry.supports_streaming else "mark it with @tool(supports_streaming=True), and "
    return (
        "the tool returned a generator or iterator, but the call expects one value; return a list, or "
        f"{mark}use a streaming call"
    )


async def _call(function: Callable[..., T], /, *arguments: Any) -> T:
    """Like `asyncio.to_thread`, but on this thread."""
    return function(*arguments)


def _must_await(value: object) -> bool:
    """What `until_stopped` makes of a request can be awaited too, but a tool returns it for its items."""
    return inspect.isawaitable(value) and not isinstance(value, AsyncGenerator)


async def _await(value: Any) -> Any:
    """Convert any awaitable to a coroutine."""
    return await value


def _close(items: Iterator[Any]) -> None:
    """Close a generator. Other iterators need no closing."""
    if hasattr(items, "close"):
        items.close()


async def _aclose(items: AsyncIterator[Any]) -> None:
    """The same for async iterators."""
    if hasattr(items, "aclose"):
        await items.aclose()


async def _discard(items: Iterator[Any] | AsyncIterator[Any]) -> None:
    """Close an iterator of either kind."""
    if isinstance(items, AsyncIterator):
        await _aclose(items)
    else:
        _close(items)


async def _iterate_in_thread(
    items: Iterator[Any], to_thread: Callable[..., Awaitable[Any]]
) -> AsyncIterator[Any]:
    """The items of a sync generator. `to_thread` computes them, and works like `asyncio.to_thread`."""
    try:
        while (item := await to_thread(next, items, _END)) is not _END:
            yield item
    finally:
        _close(items)
