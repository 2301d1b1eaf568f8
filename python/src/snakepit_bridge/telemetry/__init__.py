"""Telemetry events and spans of tools. `emit` and `span` send them to the selected backend.

In a worker, events go to its node if the node requests them. Elsewhere they are logged to standard error, one
line of JSON per event. The request's correlation id is sent with every event.
"""

from snakepit.telemetry import (
    correlation,
    get_correlation_id,
    new_correlation_id,
    reset_correlation_id,
    set_correlation_id,
)
from snakepit_bridge.telemetry._emit import (
    Backend,
    LogBackend,
    emit,
    get_backend,
    is_enabled,
    otel_span,
    set_backend,
    span,
)

__all__ = [
    "Backend",
    "LogBackend",
    "correlation",
    "emit",
    "get_backend",
    "get_correlation_id",
    "is_enabled",
    "new_correlation_id",
    "otel_span",
    "reset_correlation_id",
    "set_backend",
    "set_correlation_id",
    "span",
]
