"""Chooses the one node from which a process with several streams takes its jobs.

Every node assumes that it has all of a worker's slots. If each sent jobs, they would count as running while
they wait for a slot, and would leave none to direct calls.
"""

from __future__ import annotations

from collections.abc import Callable

from snakepit._proto.worker_v1_pb2 import Heartbeat, HeartbeatAck
from snakepit.worker._connection._connection import Observer
from snakepit.worker._scheduling._dispatcher import Dispatcher
from snakepit.worker._scheduling._shared_slots import SharedSlots


class JobSource:
    """The streams of a process. All methods belong to their loop."""

    def __init__(self, slots: SharedSlots) -> None:
        self.slots = slots
        self.primary: Candidate | None = None
        # Each stream, and how to send its next heartbeat at once.
        self._streams: dict[Candidate, Callable[[], None]] = {}

    def add(self, stream: Candidate, send_heartbeat: Callable[[], None]) -> None:
        """A node has accepted a stream."""
        self._streams[stream] = send_heartbeat
        self.choose()

    def remove(self, stream: Candidate) -> None:
        """A stream has ended."""
        self._streams.pop(stream, None)
        self.choose()

    def choose(self) -> None:
        """Keep the primary stream, unless its jobs have ended, and only another node would start more."""
        previous = self.primary
        self.primary = max(self._streams, key=lambda it: (it.is_in_use, it is previous), default=None)
        if self.primary is not previous:
            for send_heartbeat in self._streams.values():
                send_heartbeat()


class Candidate(Observer):
    """One stream."""

    def __init__(self, source: JobSource) -> None:
        self.dispatcher: Dispatcher | None = None
        self._starts_jobs = True
        self._source = source

    @property
    def is_in_use(self) -> bool:
        """Whether its node would start jobs, or still has some here."""
        return self._starts_jobs or (self.dispatcher is not None and self.dispatcher.has_jobs)

    def fill_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Tell the node whether to send jobs."""
        heartbeat.is_secondary = self._source.primary is not self
        heartbeat.is_full = self._source.slots.is_full

    def on_heartbeat_ack(self, ack: HeartbeatAck) -> None:
        """Learn whether the node would send any."""
        self._starts_jobs = not ack.starts_no_jobs
        self._source.choose()
