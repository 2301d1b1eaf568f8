"""A queue of telemetry events for one reader, who can select and sample them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values._telemetry_events import Controls

QUEUE_EVENTS_MAX: Final = 1024


class TelemetryStream:
    """A backend that keeps events for its reader. If the queue is full, events are dropped and counted."""

    def __init__(self, *, events_max: int = QUEUE_EVENTS_MAX) -> None:
        self.controls = Controls(enabled=True)
        self.dropped = 0
        self._loop = asyncio.get_running_loop()
        self._queue: asyncio.Queue[pb.TelemetryEvent] = asyncio.Queue(events_max)

    def emit(self, event: pb.TelemetryEvent) -> None:
        """Receive an event, from any thread."""
        if self.controls.wants(".".join(event.event_parts)):
            self._loop.call_soon_threadsafe(self._put, event)

    async def events(self) -> AsyncIterator[pb.TelemetryEvent]:
        """The events, without end."""
        while True:
            yield await self._queue.get()

    def _put(self, event: pb.TelemetryEvent) -> None:
        try:
            self._queue.put_nowait(event)
        except asyncio.QueueFull:
            self.dropped += 1
