"""Sends requests through any stub, and provides the stub of a worker, which uses its call's transport."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator
from typing import Any, ClassVar, Final

import grpc
from google.protobuf.message_factory import GetMessageClass

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport._methods import Method, Transport, to_headers
from snakepit.errors import SnakepitError
from snakepit_bridge import _errors

# Nodes answer state calls much sooner, but without a limit a lost call would wait forever.
STATE_TIMEOUT_S: Final = 30.0
# The duration of tools is not limited here, but by the caller's deadline.
TOOL_TIMEOUT_S: Final = 86_400.0
CORRELATION_HEADER: Final = "x-snakepit-correlation-id"
_ARRAYS_RAW: Final = ("x-snakepit-arrays", "raw")
_READS: Final = frozenset(("GetVariable", "GetVariables", "ListVariables"))

_SERVICE: Final = pb.DESCRIPTOR.services_by_name["BridgeService"]
# A repeated request of these would run a tool twice.
_NOT_REPEATED: Final = frozenset(("ExecuteTool", "ExecuteStreamingTool", "ExecuteElixirTool"))


class TimedCall:
    """A call that accepts a time limit and metadata, like gRPC's. Other callables get only the request."""


def send(
    stub: Any, name: str, request: Any, *, timeout_s: float | None = STATE_TIMEOUT_S, correlation: str = ""
) -> Any:
    """Send a request and return the response. Raises errors of both `snakepit.errors` and gRPC."""
    call = getattr(stub, name)
    options: dict[str, Any] = {}
    if isinstance(call, (grpc.UnaryUnaryMultiCallable, TimedCall)):
        metadata = [(CORRELATION_HEADER, correlation)] if correlation else []
        if name in _READS:
            metadata.append(_ARRAYS_RAW)
        options = {"timeout": timeout_s, "metadata": to_headers(tuple(metadata))}
    try:
        response = call(request, **options)
    except grpc.RpcError as error:
        raise _errors.from_rpc_error(error) from error
    if inspect.isawaitable(response):
        close = getattr(response, "close", None) or getattr(response, "cancel", None)
        if close is not None:
            close()
        raise TypeError("a SessionContext needs the stub of a sync channel; this one belongs to grpc.aio")
    return response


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
    """Mimics the generated stub. Each bridge method is an attribute, except for bidirectional ones."""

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
