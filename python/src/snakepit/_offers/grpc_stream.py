"""A gRPC stream to a node, for processes that the node did not start."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Final

import grpc
import grpc.aio

from snakepit._proto.worker_v1_pb2 import FromWorker, ToWorker
from snakepit._transport._channels import Tls, open_async_channel, token_header
from snakepit._transport._methods import Metadata, to_headers
from snakepit.worker._connection._connection import WELCOME_TIMEOUT_S

_CONNECT: Final = "/snakepit.worker.v1.WorkerService/Connect"
_STATUS_TIMEOUT_S: Final = 0.2
_CLOSE_TIMEOUT_S: Final = 1.0


class GrpcStream:
    """Has the methods of `snakepit.worker._connection._connection.Stream`."""

    def __init__(
        self, target: str, bytes_max: int, tls: Tls | None = None, *, metadata: Metadata = ()
    ) -> None:
        self._channel = open_async_channel(
            target, tls, message_bytes_max=bytes_max, connect_timeout_s=WELCOME_TIMEOUT_S
        )
        connect = self._channel.stream_stream(
            _CONNECT,
            request_serializer=FromWorker.SerializeToString,
            response_deserializer=ToWorker.FromString,
        )
        self._call: Any = connect(metadata=to_headers((*token_header(tls), *metadata)) or None)
        self._status: tuple[grpc.StatusCode | None, str] = (None, "")

    async def connect(self) -> None:
        """Does nothing, because gRPC connects with the first message."""

    async def read(self) -> ToWorker | None:
        """The next message; None at the end of the stream."""
        try:
            message = await self._call.read()
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            message = grpc.aio.EOF
        if message is grpc.aio.EOF:
            await self._read_status()
            return None
        received: ToWorker = message
        return received

    async def write(self, message: FromWorker) -> None:
        """Send a message. Raises ConnectionError."""
        try:
            await self._call.write(message)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            await self._read_status()
            raise ConnectionResetError("the stream to the node is closed") from error

    async def end_writing(self) -> None:
        """Signal the end of the stream to the node."""
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await self._call.done_writing()

    async def close(self) -> None:
        """Close the connection, in any state."""
        self._call.cancel()
        with contextlib.suppress(Exception):
            async with asyncio.timeout(_CLOSE_TIMEOUT_S):
                await self._channel.close()

    def status(self) -> tuple[grpc.StatusCode | None, str]:
        """The status with which the node refused or ended the stream. The code is None if it is not known."""
        return self._status

    async def _read_status(self) -> None:
        with contextlib.suppress(TimeoutError, asyncio.CancelledError):
            async with asyncio.timeout(_STATUS_TIMEOUT_S):
                self._status = await self._call.code(), await self._call.details() or ""
