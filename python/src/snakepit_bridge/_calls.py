"""Sends a request through any kind of stub: a generated one, a worker's own, or one of a test."""

from __future__ import annotations

import inspect
from typing import Any, Final

import grpc

from snakepit._transport._methods import to_headers
from snakepit_bridge import _errors

# Nodes answer state calls much sooner, but without a limit a lost call would wait forever.
STATE_TIMEOUT_S: Final = 30.0
# The duration of tools is not limited here, but by the caller's deadline.
TOOL_TIMEOUT_S: Final = 86_400.0
CORRELATION_HEADER: Final = "x-snakepit-correlation-id"
_ARRAYS_RAW: Final = ("x-snakepit-arrays", "raw")
_READS: Final = frozenset(("GetVariable", "GetVariables", "ListVariables"))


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
