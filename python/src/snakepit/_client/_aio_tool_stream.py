"""The values of a streaming tool, as its caller reads them, for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, Generic, Self

from snakepit._client._ops.tools import CallOptions, ToolChunk, value_of
from snakepit._client._result_type import T_co
from snakepit._client._scope import Call
from snakepit._client._tool_stream_state import ToolStreamState
from snakepit._client._traces import short_traces
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport._aio_endpoints import AsyncEndpoints, AsyncStream
from snakepit.errors import SnakepitError


@short_traces
class AsyncToolStream(Generic[T_co]):
    """An iterator over the values that a streaming tool yields. `aclose` cancels the call.

    If the node fails and the pool's `journal` setting is `full`, the stream resumes on another node without
    gaps or duplicates. This may rerun an idempotent tool; if it then yields different values, the stream
    raises Lost. Use `chunks` to get sequence numbers as well.
    """

    def __init__(
        self,
        endpoints: AsyncEndpoints,
        call: Call[ToolChunk | None],
        options: CallOptions,
        convert_result: Callable[[Any], Any] | None = None,
    ) -> None:
        self._endpoints = endpoints
        self._state = ToolStreamState(
            call, endpoints.budget_s(call.method, options.timeout_s), nodes=endpoints.count
        )
        self._request_id = options.request_id
        self._stream: AsyncStream[pb.ToolChunk] | None = None
        self._ended = False
        self._convert_result = convert_result
        self._returned: pb.ExecuteToolResponse | None = None

    @property
    def call_id(self) -> str:
        """The id of the call that yielded the latest value, or an empty string before the first value."""
        return self._state.call_id

    @property
    def number(self) -> int:
        """The zero-based sequence number of the latest value, or -1 before the first value."""
        return self._state.number

    @property
    def result(self) -> Any:
        """What the tool's generator returned; None until you have read the stream to its end.

        In a typed call, it is converted to the `R` of ``Generator[Y, None, R]``, or WrongResult is raised.
        """
        if self._returned is None:
            return None
        value = value_of(self._returned)
        return value if self._convert_result is None else self._convert_result(value)

    async def chunks(self) -> AsyncIterator[ToolChunk[T_co]]:
        """Iterate over the values with their sequence numbers and metadata."""
        while (chunk := await self._next()) is not None:
            yield chunk

    async def aclose(self) -> None:
        """Close the stream and cancel the tool call."""
        self._ended = True
        if self._stream is not None:
            await self._stream.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T_co:
        chunk = await self._next()
        if chunk is None:
            raise StopAsyncIteration
        return chunk.value

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _next(self) -> ToolChunk[T_co] | None:
        while not self._ended:
            try:
                async for response in self._open():
                    chunk = self._state.call.read(response)
                    if chunk is not None:
                        self._state.record(chunk)
                        return chunk
                    if response.HasField("result"):
                        self._returned = response.result
                await self.aclose()
            except SnakepitError as error:
                await asyncio.sleep(await self._reset(error))
        return None

    def _open(self) -> AsyncStream[pb.ToolChunk]:
        if self._stream is None:
            call = self._state.call
            self._stream = self._endpoints.stream(
                call.method, call.request, timeout_s=self._state.remaining_s(), request_id=self._request_id
            )
        return self._stream

    async def _reset(self, error: SnakepitError) -> float:
        if self._stream is not None:
            await self._stream.aclose()
        self._stream, self._request_id = None, ""
        try:
            return self._state.delay_after(error)
        except SnakepitError:
            self._ended = True
            raise
