"""A stub like the generated one, whose calls use a worker's transport and the token of the call."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any, ClassVar, Final

from google.protobuf.message_factory import GetMessageClass

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport._methods import Method, Transport
from snakepit.errors import SnakepitError
from snakepit_bridge import _errors
from snakepit_bridge._calls import TimedCall

_SERVICE: Final = pb.DESCRIPTOR.services_by_name["BridgeService"]
# A repeated request of these would run a tool twice.
_NOT_REPEATED: Final = frozenset(("ExecuteTool", "ExecuteStreamingTool", "ExecuteElixirTool"))


class _Unary(TimedCall):
    def __init__(self, transport: Transport, method: Method[Any, Any]) -> None:
        self._transport = transport
        self._method = method

    def __call__(self, request: Any, timeout: float | None = None, metadata: Any = None) -> Any:
        """Send the request. `metadata` is ignored, because the transport sets it."""
        del metadata
        try:
            return self._transport.unary(self._method, request, timeout_s=timeout)
        except SnakepitError as error:
            raise _errors.from_snakepit_error(error) from error


class _Streamed(_Unary):
    def __call__(self, request: Any, timeout: float | None = None, metadata: Any = None) -> Iterator[Any]:
        """Send the request and return its responses as they arrive."""
        del metadata
        try:
            yield from self._transport.stream(self._method, request, timeout_s=timeout)
        except SnakepitError as error:
            raise _errors.from_snakepit_error(error) from error


class _Awaited(_Unary):
    def __call__(self, request: Any, timeout: float | None = None, metadata: Any = None) -> Any:
        """Send the request on a thread. Returns an awaitable."""
        return asyncio.to_thread(super().__call__, request, timeout, metadata)


class TransportStub:
    """Has every method of the bridge that is not bidirectional, as an attribute."""

    _unary: ClassVar[type[_Unary]] = _Unary

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def asynchronous(self) -> AsyncTransportStub:
        """The same stub for code that awaits its calls."""
        return AsyncTransportStub(self._transport)

    def __getattr__(self, name: str) -> Any:
        descriptor = _SERVICE.methods_by_name.get(name)
        if descriptor is None or descriptor.client_streaming:
            raise AttributeError(name)
        method: Method[Any, Any] = Method(
            name=name,
            request=GetMessageClass(descriptor.input_type),
            response=GetMessageClass(descriptor.output_type),
            deduplicated=name not in _NOT_REPEATED,
        )
        call = (_Streamed if descriptor.server_streaming else self._unary)(self._transport, method)
        setattr(self, name, call)
        return call


class AsyncTransportStub(TransportStub):
    """The same stub for code that awaits its calls, as with `grpc.aio`."""

    _unary = _Awaited
