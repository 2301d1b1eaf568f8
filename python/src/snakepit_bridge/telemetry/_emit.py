"""Sends events and spans. A span is a pair of events."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from snakepit._values import _telemetry_events
from snakepit.telemetry import get_correlation_id
from snakepit_bridge.telemetry._backend import get_backend, is_silent


def emit(
    event: str | Sequence[str],
    measurements: Mapping[str, Any] | None = None,
    metadata: Mapping[str, Any] | None = None,
    correlation_id: str | None = None,
) -> None:
    """Send an event. `event` is text with dots, or its parts. The default correlation id is the request's."""
    if not is_silent():
        get_backend().emit(
            _telemetry_events.event(event, measurements, metadata, correlation_id or get_correlation_id())
        )


@contextlib.contextmanager
def span(
    name: str, metadata: Mapping[str, Any] | None = None, correlation_id: str | None = None
) -> Iterator[dict[str, Any]]:
    """Send `<name>.start` before the block, and `<name>.stop` or `<name>.exception` after it.

    The last event has the `duration` in ns and everything that the block adds to the returned dict.
    """
    send = functools.partial(emit, correlation_id=correlation_id)
    yield from _telemetry_events.span(send, name, dict(metadata or {}))
