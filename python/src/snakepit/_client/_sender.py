"""Sends the calls that `_ops` creates. The clients with and without asyncio differ only here."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
import time
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import Context, copy_context
from typing import Any, Final, TypeVar

from snakepit._client._lists import Pages
from snakepit._client._scope import Batch, Call, Page, Pause, Step, Steps
from snakepit._client._traces import shorten
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._attempts import TIMEOUT_S
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._methods import AsyncTransport, Transport
from snakepit.errors import SnakepitError

R = TypeVar("R")
T = TypeVar("T")

# The tasks of `try_send`. An event loop keeps only weak references to them.
_sending: Final[set[asyncio.Task[None]]] = set()


class Sender:
    """Sends calls over a blocking transport."""

    __slots__ = ("timeout_s", "transport")

    def __init__(self, transport: Transport, timeout_s: float | None = None) -> None:
        self.transport = transport
        self.timeout_s = timeout_s

    def send(self, call: Call[R]) -> R:
        """Send one call."""
        return call.read(self.transport.unary(call.method, call.request, timeout_s=self.timeout_s))

    def try_send(self, call: Call[Any]) -> None:
        """Send a call in the background, ignoring its failure, and wait for it for up to `timeout_s`."""

        def send() -> None:
            with contextlib.suppress(SnakepitError):
                Sender(self.transport, TIMEOUT_S).send(call)

        thread = threading.Thread(target=copy_context().run, args=(send,), daemon=True)
        # No thread can start while the interpreter shuts down.
        with contextlib.suppress(RuntimeError):
            thread.start()
            thread.join(self.timeout_s)

    def send_when_collected(self, owner: T, call: Call[Any]) -> weakref.finalize[[], T]:
        """Try to send a call once `owner` is garbage."""
        # The collector may interrupt unrelated code, which can even hold a lock of the transport.
        return _finalize(owner, lambda: Context().run(self.try_send, call))

    def run(self, steps: Steps[R]) -> R:
        """Run several steps, one after the other."""
        try:
            step = next(steps)
            while True:
                try:
                    done = self._do(step)
                except SnakepitError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(done)
        except StopIteration as end:
            result: R = end.value
            return result

    def pages(self, call: Call[Page[T]], convert: Callable[[T], Steps[Any]] | None = None) -> Iterator[Any]:
        """The items of a list, read in pages while the caller iterates. `convert` completes each one."""
        return Pages(call, self.send, None if convert is None else lambda item: self.run(convert(item)))

    def _do(self, step: Step) -> Any:
        if isinstance(step, Call):
            return self.send(step)
        if isinstance(step, Batch):
            return self._send_batch(step)
        return time.sleep(step.seconds) if isinstance(step, Pause) else step.function(step.argument)

    def _send_batch(self, batch: Batch) -> list[Any]:
        if len(batch.calls) > 1 and isinstance(self.transport, Endpoints) and self.transport.may_overlap:
            return batch.read(self.transport.unary_each(batch.requests, timeout_s=self.timeout_s))
        return [self.run(_outcome(call)) for call in batch.calls]


class AsyncSender:
    """Sends calls over a transport for asyncio."""

    __slots__ = ("timeout_s", "transport")

    def __init__(self, transport: AsyncTransport, timeout_s: float | None = None) -> None:
        self.transport = transport
        self.timeout_s = timeout_s

    async def send(self, call: Call[R]) -> R:
        """Send one call."""
        return call.read(await self.transport.unary(call.method, call.request, timeout_s=self.timeout_s))

    async def try_send(self, call: Call[Any]) -> None:
        """Send a call in the background, ignoring its failure, and wait for it for up to `timeout_s`."""

        async def send() -> None:
            with contextlib.suppress(SnakepitError):
                await AsyncSender(self.transport, TIMEOUT_S).send(call)

        _sending.add(task := asyncio.create_task(send()))
        task.add_done_callback(_sending.discard)
        await asyncio.wait([task], timeout=self.timeout_s)

    def send_when_collected(self, owner: T, call: Call[Any]) -> weakref.finalize[[], T]:
        """Try to send a call on the current event loop once `owner` is garbage."""
        loop = asyncio.get_running_loop()

        def send() -> None:
            if loop.is_running():
                asyncio.run_coroutine_threadsafe(self.try_send(call), loop)

        return _finalize(owner, send)

    async def run(self, steps: Steps[R]) -> R:
        """Run several steps, one after the other."""
        try:
            step = next(steps)
            while True:
                try:
                    done = await self._do(step)
                except SnakepitError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(done)
        except StopIteration as end:
            result: R = end.value
            return result

    async def pages(
        self, call: Call[Page[T]], convert: Callable[[T], Steps[Any]] | None = None
    ) -> AsyncIterator[Any]:
        """The items of a list, read in pages while the caller iterates. `convert` completes each one."""
        next_page: Call[Page[T]] | None = call
        try:
            while next_page is not None:
                page = await self.send(next_page)
                for item in page.items:
                    yield item if convert is None else await self.run(convert(item))
                next_page = page.next_page
        except SnakepitError as error:
            shorten(error)
            raise

    async def _do(self, step: Step) -> Any:
        if isinstance(step, Call):
            return await self.send(step)
        if isinstance(step, Batch):
            return await self._send_batch(step)
        if isinstance(step, Pause):
            return await asyncio.sleep(step.seconds)
        done = step.function(step.argument)
        return await done if inspect.isawaitable(done) else done

    async def _send_batch(self, batch: Batch) -> list[Any]:
        if len(batch.calls) > 1 and isinstance(self.transport, AsyncEndpoints) and self.transport.may_overlap:
            return batch.read(await self.transport.unary_each(batch.requests, timeout_s=self.timeout_s))
        return [await self.run(_outcome(call)) for call in batch.calls]


def _outcome(call: Call[R]) -> Steps[R | SnakepitError]:
    try:
        result: R = yield call
    except SnakepitError as error:
        return error
    return result


def _finalize(owner: T, function: Callable[[], None]) -> weakref.finalize[[], T]:
    finalizer = weakref.finalize(owner, function)
    finalizer.atexit = False
    return finalizer
