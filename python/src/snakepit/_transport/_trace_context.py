"""Converts between the W3C trace context and OpenTelemetry's current span.

This package never imports OpenTelemetry. It uses it only if the program has.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from snakepit._transport._methods import Metadata

if TYPE_CHECKING:
    from snakepit._proto.worker_v1_pb2 import Call

PARENT: Final = "traceparent"
STATE: Final = "tracestate"
# A longer trace state is optional and is not passed on.
_STATE_CHARS_MAX: Final = 512
_PARENT_FORM: Final = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_API: Final = "opentelemetry.trace"


def of_metadata(metadata: Mapping[str, str]) -> Metadata:
    """The headers for the trace context in the metadata of a call; empty if it has no valid one."""
    parent = metadata.get(PARENT, "")
    return _headers(parent, metadata.get(STATE, "")) if _PARENT_FORM.fullmatch(parent) else ()


def of_current_span() -> Metadata:
    """The headers for the current span; empty if there is none."""
    api: Any = sys.modules.get(_API)
    # Another thread may still be importing it.
    if api is None or not hasattr(api, "get_current_span"):
        return ()
    span = api.get_current_span().get_span_context()
    if not span.is_valid:
        return ()
    parent = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    return _headers(parent, span.trace_state.to_header() if span.trace_state else "")


def make_current(call: Call) -> None:
    """Make the trace context of a call current, for the rest of this `contextvars` context."""
    api: Any = sys.modules.get(_API)
    if api is None or PARENT not in call.metadata or not hasattr(api, "set_span_in_context"):
        return
    headers = dict(of_metadata(call.metadata))
    if not headers:
        return
    _, trace_id, span_id, flags = (int(part, 16) for part in headers[PARENT].split("-"))
    state = api.TraceState.from_header([headers.get(STATE, "")])
    span = api.SpanContext(trace_id, span_id, True, api.TraceFlags(flags), state)
    context: Any = sys.modules["opentelemetry.context"]
    context.attach(api.set_span_in_context(api.NonRecordingSpan(span)))


def _headers(parent: str, state: str) -> Metadata:
    if 0 < len(state) <= _STATE_CHARS_MAX and state.isascii() and state.isprintable():
        return ((PARENT, parent), (STATE, state))
    return ((PARENT, parent),)
