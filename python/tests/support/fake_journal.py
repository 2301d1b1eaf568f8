"""Stores the journals of a `FakeNode`'s workers, so that they can run workflows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from tests.support.fake_node import FakeNode, Link

_EMPTY = pb.LoadJournalResponse(now_ms=1, seed=b"seed", entries_max=1000, bytes_max=1 << 20, retries=1)


class FakeJournal:
    """Every journal starts empty. If `on_append` returns False, the test answers that append itself."""

    def __init__(self, node: FakeNode) -> None:
        self.appends: list[wire.Append] = []
        self.on_append: Callable[[wire.Append], bool] = lambda _: True
        self._node = node
        node.on_append = self._take

    def start(self, adapter: str, **settings: str) -> Link:
        """Start a worker."""
        return self._node.start(adapter, **settings)[0]

    def entries(self) -> list[JobEntryRecorded]:
        """The entries of all appends, including resent ones."""
        return [entry for append in self.appends for entry in entries_of(append)]

    def _take(self, link: Link, append: wire.Append) -> None:
        self.appends.append(append)
        if self.on_append(append):
            confirm(link, append)


def entries_of(append: wire.Append) -> list[JobEntryRecorded]:
    return list(map(JobEntryRecorded.FromString, pb.AppendJournalRequest.FromString(append.request).entries))


def confirm(link: Link, append: wire.Append) -> None:
    link.send(wire.ToWorker(appended=wire.Appended(committed=[append.number])))


def reject(link: Link, append: wire.Append, code: Any, *, done: str = "no") -> None:
    outcome = wire.AppendOutcome(
        number=append.number, code=code.value[0], message="rejected", metadata={"x-snakepit-done": done}
    )
    link.send(wire.ToWorker(appended=wire.Appended(outcomes=[outcome])))


def attempt(link: Link, tool: str, deadline_ms: int = 0, /, **arguments: Any) -> int:
    """Begin the first attempt of a workflow. Returns the call's sequence number."""
    job = wire.JobAttempt(
        id="j@s", attempt=1, idempotency_key="k", safe_defaults=True, journal=_EMPTY.SerializeToString()
    )
    return link.call_many([(tool, arguments)], session="s", deadline_ms=deadline_ms, fields=[{"job": job}])[0]
