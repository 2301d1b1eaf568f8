"""Emit telemetry events and spans from tools.

Workers send events to a node only when it subscribes to them. Until then, and outside a worker, they cost
almost nothing. An event name is a dotted string or a sequence of its parts. The correlation id comes from
`correlation_id` in the call's metadata, and is attached to the call's events and to its requests to the node.
"""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextvars import ContextVar, Token
from typing import Any, Final, Protocol

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._running import current
from snakepit._values import _telemetry_events

__all__ = [
    "correlation",
    "emit",
    "get_correlation_id",
    "new_correlation_id",
    "reset_correlation_id",
    "set_correlation_id",
    "span",
]

_own: Final[ContextVar[str]] = ContextVar("snakepit_correlation_id", default="")


class Sink(Protocol):
    """Receives events, from any thread. Must not block or raise an exception."""

    @property
    def on(self) -> bool:
        """Whether anyone receives events."""
        ...

    def wants(self, name: str) -> bool:
        """Whether events of this name are accepted."""
        ...

    def take(self, event: pb.TelemetryEvent) -> None:
        """Accept an event."""
        ...


class _Chosen:
    sink: Sink | None = None


def emit(
    event: str | Sequence[str],
    measurements: Mapping[str, Any] | None = None,
    metadata: Mapping[str, Any] | None = None,
    *,
    correlation_id: str = "",
) -> None:
    """Emit an event with numeric `measurements` and string `metadata`. Never blocks.

    New events are dropped while 1,024 are queued. The correlation id defaults to that of the current call.
    """
    sink = _Chosen.sink
    if sink is None or not sink.on:
        return
    if sink.wants(event if isinstance(event, str) else ".".join(event)):
        sink.take(
            _telemetry_events.event(event, measurements, metadata, correlation_id or get_correlation_id())
        )


@contextlib.contextmanager
def span(name: str, **metadata: Any) -> Iterator[dict[str, Any]]:
    """Emit `<name>.start` before the block, and `<name>.stop` or `<name>.exception` after it.

    The final event includes the `duration` in nanoseconds, and anything the block adds to the yielded dict.
    """
    yield from _telemetry_events.span(emit, name, metadata)


def get_correlation_id() -> str:
    """Return the correlation id of this thread or task, or else of the current call, or an empty string."""
    own_id = _own.get()
    if own_id:
        return own_id
    call = current.get()
    return "" if call is None else call.correlation_id


def set_correlation_id(correlation_id: str) -> Token[str]:
    """Set the correlation id of this thread or task. Returns a token for `reset_correlation_id`."""
    return _own.set(correlation_id)


def reset_correlation_id(token: Token[str]) -> None:
    """Restore the correlation id that was in effect before `set_correlation_id`."""
    _own.reset(token)


def new_correlation_id() -> str:
    """Create a unique correlation id."""
    return uuid.uuid4().hex


@contextlib.contextmanager
def correlation(correlation_id: str = "") -> Iterator[str]:
    """Run a block with a correlation id. Creates a new one by default."""
    chosen_id = correlation_id or new_correlation_id()
    token = set_correlation_id(chosen_id)
    try:
        yield chosen_id
    finally:
        reset_correlation_id(token)


def send_to(sink: Sink | None) -> None:
    """Set the receiver of events. Used by the worker runtime."""
    _Chosen.sink = sink


def sink() -> Sink | None:
    """The receiver of events."""
    return _Chosen.sink
