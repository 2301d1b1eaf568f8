"""A call with many responses for asyncio. It has the methods of grpcio's call that `AsyncStream` uses."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from typing import Any

import grpc.aio

from snakepit._transport._http2 import failure, headers
from snakepit._transport._http2.aio_channel import AsyncChannel, Driver
from snakepit._transport._http2.call import SENDS_MAX, Call, encode_message
from snakepit._transport._http2.failure import NotBegun
from snakepit._transport._methods import HISTORY, Headers, Metadata, Method


class StreamCall:
    """Sends its request at the first read. `channel` must have been opened with `WINDOW_BYTES`."""

    def __init__(
        self,
        channel: AsyncChannel,
        method: Method[Any, Any],
        request: Any,
        timeout: float | None,
        metadata: Headers,
    ) -> None:
        self._sent: tuple[Driver, Call] | None = None
        self._loop = asyncio.get_running_loop()
        self._channel = channel
        self._method = method
        self._request = request
        self._deadline = math.inf if timeout is None else time.monotonic() + timeout
        self._metadata = metadata
        self._sends = 0
        self._is_cancelled = False
        self._data = bytearray()

    def __del__(self) -> None:
        if self._sent is not None and not self._sent[1].is_done:
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(Driver.cancel, *self._sent)

    async def read(self) -> Any:
        """The next response, or grpcio's EOF. Raises Failure. If the task is cancelled, so is the call."""
        kind, bytes_max = self._method.response, self._channel.dialer.message_bytes_max
        try:
            if self._data:
                # Otherwise, a reader with a backlog would starve other tasks, and its own timeouts.
                await asyncio.sleep(0)
            while not self._is_cancelled:
                if self._sent is None:
                    await self._send()
                    continue
                driver, call = self._sent
                if self._data and (message := call.take_message(self._data, kind, bytes_max)) is not None:
                    return message
                if call.parts:
                    if size := call.move_parts(self._data):
                        driver.grant(call, size)
                elif not call.is_done:
                    if call.waiter.done():
                        call.waiter = self._loop.create_future()
                    await call.waiter
                elif isinstance(call.failure, NotBegun) and self._sends < SENDS_MAX:
                    self._sent = None
                else:
                    call.check_end(self._data)
                    return grpc.aio.EOF
        except BaseException:
            self.cancel()
            raise
        raise failure.cancelled()

    async def initial_metadata(self) -> Metadata:
        """The only header that matters for these streams. Call it after a read."""
        return () if self._sent is None else headers.find(self._sent[1].headers, HISTORY)

    def cancel(self) -> None:
        """End the call. Reads fail from now on."""
        self._is_cancelled = True
        if self._sent is not None and not self._sent[1].is_done:
            Driver.cancel(*self._sent)

    async def _send(self) -> None:
        if time.monotonic() >= self._deadline:
            raise failure.too_late()
        dialer = self._channel.dialer
        body = encode_message(self._request, dialer.message_bytes_max)
        call = Call(dialer.block(self._method.path, self._metadata), body, self._deadline)
        call.waiter = self._loop.create_future()
        driver = await self._channel.driver(self._deadline)
        if not self._is_cancelled and self._sent is None:
            self._sends += 1
            self._sent = driver, call
            driver.add(call)
