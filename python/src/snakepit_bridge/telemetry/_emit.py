"""Sends telemetry events and spans to the selected backend, and creates OpenTelemetry spans."""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

from snakepit import telemetry as worker
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _telemetry_events
from snakepit.telemetry import get_correlation_id

logger: Final = logging.getLogger("snakepit.telemetry")


class Backend(Protocol):
    """Receives events, from any thread. Must not block or raise an exception."""

    def emit(self, event: pb.TelemetryEvent) -> None:
        """Receive an event."""
        ...


class LogBackend:
    """Writes each event to the log, with level `info`."""

    def emit(self, event: pb.TelemetryEvent) -> None:
        """Log an event as one line."""
        if logger.isEnabledFor(logging.INFO):
            logger.info("%s", json.dumps(as_dict(event)))


class WorkerBackend:
    """Passes events to the worker, which sends them to its node if the node requests them."""

    def emit(self, event: pb.TelemetryEvent) -> None:
        """Pass an event to the worker. Does nothing if this process is not a worker."""
        sink = worker.sink()
        if sink is not None and sink.on and sink.wants(".".join(event.event_parts)):
            sink.take(event)


def as_dict(event: pb.TelemetryEvent) -> dict[str, object]:
    """An event as a dict for JSON."""
    return {
        "event": ".".join(event.event_parts),
        "measurements": {
            name: getattr(value, value.WhichOneof("value") or "int_value")
            for name, value in event.measurements.items()
        },
        "metadata": dict(event.metadata),
        "timestamp_ns": event.timestamp_ns,
        "correlation_id": event.correlation_id,
    }


class _Selected:
    backend: Backend | None = None


_LOG: Final = LogBackend()
_WORKER: Final = WorkerBackend()


def set_backend(backend: Backend | None) -> Backend:
    """Set the receiver of events. Returns the previous one.

    The default (None) is the node in a worker, and the log elsewhere.
    """
    previous = get_backend()
    _Selected.backend = None if backend in (_LOG, _WORKER) else backend
    return previous


def get_backend() -> Backend:
    """The current receiver of events."""
    if _Selected.backend is not None:
        return _Selected.backend
    return _LOG if worker.sink() is None else _WORKER


def is_enabled() -> bool:
    """Whether events have a receiver. A worker drops them unless its node requests them."""
    sink = worker.sink()
    return _Selected.backend is not None or sink is None or sink.on


def emit(
    event: str | Sequence[str],
    measurements: Mapping[str, Any] | None = None,
    metadata: Mapping[str, Any] | None = None,
    correlation_id: str | None = None,
) -> None:
    """Send an event. `event` is text with dots, or its parts. The default correlation id is the request's."""
    if is_enabled():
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


@contextlib.contextmanager
def otel_span(name: str, attributes: Mapping[str, Any] | None = None) -> Iterator[Any]:
    """Wrap a block in a span. Without OpenTelemetry, returns None and does nothing.

    SNAKEPIT_ENABLE_OTLP or SNAKEPIT_OTEL_ENDPOINT enables it. The program must configure the exporter itself.
    """
    tracer = _tracer() if _is_otel_enabled() else None
    if tracer is None:
        yield None
        return
    span_attributes = dict(attributes or {}) | {"snakepit.correlation_id": get_correlation_id()}
    with tracer.start_as_current_span(name, attributes=span_attributes) as span:
        yield span


def _is_otel_enabled() -> bool:
    enabled = os.environ.get("SNAKEPIT_ENABLE_OTLP", "").lower() in ("1", "true", "yes")
    return enabled or bool(os.environ.get("SNAKEPIT_OTEL_ENDPOINT"))


@functools.cache
def _tracer() -> Any:
    try:
        trace = importlib.import_module("opentelemetry.trace")
    except ImportError:
        return None
    return trace.get_tracer(os.environ.get("SNAKEPIT_SERVICE_NAME", "snakepit"))
