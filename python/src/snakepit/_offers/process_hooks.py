"""Process-wide output capture and telemetry for processes that offer tools.

The runtime owns a worker's process and sets both up itself. In other processes, they are installed only while
tools are offered.
"""

from __future__ import annotations

import sys
import threading
from typing import Any, Final

from snakepit import telemetry as events
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._running import Stream, current
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._calls._telemetry import Telemetry
from snakepit.worker._runtime._output import CallStream, WorkerStream


class _Router:
    """Routes the events of a process that serves several nodes.

    Events of a call go to the node that sent it, other events to all nodes that request them.
    """

    # The streams to nodes. Writers replace the tuple, so that readers need no lock.
    streams: tuple[Telemetry, ...] = ()

    @property
    def on(self) -> bool:
        """Whether any node receives events."""
        return any(telemetry.on for telemetry in self.streams)

    def wants(self, name: str) -> bool:
        """Whether any node may want the event. `take` checks the filter of each node."""
        return self.on and bool(name)

    def take(self, event: pb.TelemetryEvent) -> None:
        """Pass an event to the nodes that it concerns and that want it."""
        name = ".".join(event.event_parts)
        call = current.get()
        call_telemetry = call.telemetry if isinstance(call, Invocation) else None
        for telemetry in self.streams if call_telemetry is None else (call_telemetry,):
            if telemetry.wants(name):
                telemetry.take(event)


_LOCK: Final = threading.Lock()
_ROUTER: Final = _Router()


class _Installed:
    """The number of active offers, and the streams that were installed for them."""

    count = 0
    streams: dict[Stream, Any] = {}  # noqa: RUF012


def install() -> None:
    """Begin an offer. The first one installs streams that capture the output of calls and still print it."""
    with _LOCK:
        _Installed.count += 1
        if _Installed.count > 1:
            return
        if events.sink() is None:
            events.send_to(_ROUTER)
        for name in ("stdout", "stderr"):
            below = getattr(sys, name)
            # The stream is None in a process without a console. A worker's streams capture output already.
            if below is not None and not isinstance(below, (CallStream, WorkerStream)):
                _Installed.streams[name] = CallStream(below, name)
                setattr(sys, name, _Installed.streams[name])


def uninstall() -> None:
    """End an offer. After the last one, the original streams and telemetry are restored."""
    with _LOCK:
        _Installed.count -= 1
        if _Installed.count:
            return
        if events.sink() is _ROUTER:
            events.send_to(None)
        for name, stream in _Installed.streams.items():
            # Other code may have replaced the stream in the meantime.
            if getattr(sys, name) is stream:
                setattr(sys, name, stream.target)
        _Installed.streams.clear()


def route_telemetry() -> None:
    """Route the events of a fleet's worker, which has set up its output itself."""
    events.send_to(_ROUTER)


def add(telemetry: Telemetry) -> None:
    """Add a stream to a node."""
    with _LOCK:
        _ROUTER.streams += (telemetry,)


def remove(telemetry: Telemetry) -> None:
    """Remove a stream to a node."""
    with _LOCK:
        _ROUTER.streams = tuple(other for other in _ROUTER.streams if other is not telemetry)
