"""The streams of jobs in memory. They keep all items, so they have no gaps."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable, Iterator
from typing import Any

from snakepit._client._job_reader import ENDS_WITH_READER
from snakepit._client._ops.submits import random_name
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.worker_v1_pb2 import Progress


class Items:
    """The updates of one job, over all its runs."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.updates: list[sessions.JobUpdate] = []
        # Tells the offsets of jobs with the same name apart.
        self.key = random_name()
        # The index of the latest run's first update.
        self.run_start = 0

    def begin_run(self) -> None:
        """Void the items so far."""
        if len(self.updates) > self.run_start:
            self._append(sessions.JobUpdate(restart=True))
            self.run_start = len(self.updates)

    def add(self, item: Progress) -> None:
        """Add an item of the latest run."""
        shown = sessions.JobItem(value=item.value, binary_value=item.binary_value, number=item.number - 1)
        self._append(sessions.JobUpdate(items=[shown]))

    def _append(self, update: sessions.JobUpdate) -> None:
        with self.changed:
            update.offset = f"{self.key}-{len(self.updates) + 1}"
            for item in update.items:
                item.offset = update.offset
            self.updates.append(update)
            self.changed.notify_all()


class JobStream:
    """In place of a stream of gRPC. `finish` runs the job, and returns it.

    It is called on another thread, with the context variables of the stream's creator and first reader.
    """

    def __init__(
        self,
        job_id: str,
        items: Items,
        offset: str,
        finish: Callable[[], sessions.Job],
        *,
        is_call: bool,
        ends_job: bool,
    ) -> None:
        self._items = items
        self._finish = finish
        self._is_call = is_call
        self._metadata = {ENDS_WITH_READER: ""} if ends_job else {}
        self._outcome: sessions.Job | BaseException | None = None
        self._is_cancelled = False
        self._context = contextvars.copy_context()
        self._updates = self._read(job_id, offset)

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        update = next(self._updates)
        if not self._is_call:
            return update
        return pb.ToolChunk(job_update=update.SerializeToString(), metadata=self._metadata)

    def cancel(self) -> None:
        """End the stream. Its job continues."""
        with self._items.changed:
            self._is_cancelled = True
            self._items.changed.notify_all()

    def _run(self) -> None:
        outcome: sessions.Job | BaseException
        try:
            outcome = self._finish()
        except BaseException as error:
            outcome = error
        with self._items.changed:
            self._outcome = outcome
            self._items.changed.notify_all()

    def _read(self, job_id: str, offset: str) -> Iterator[sessions.JobUpdate]:
        items = self._items
        key, _, number = offset.rpartition("-")
        is_current = key == items.key and number.isdecimal() and int(number) >= items.run_start
        index = int(number) if is_current else items.run_start
        yield sessions.JobUpdate(job_id=job_id, offset=offset)
        if offset and not is_current:
            yield sessions.JobUpdate(restart=True)
        for variable, value in contextvars.copy_context().items():
            self._context.run(variable.set, value)
        name = f"snakepit-{job_id}"
        threading.Thread(target=self._context.run, args=(self._run,), name=name, daemon=True).start()
        while True:
            with items.changed:
                while index >= len(items.updates) and self._outcome is None and not self._is_cancelled:
                    items.changed.wait()
            if self._is_cancelled:
                return
            if index >= len(items.updates):
                break
            yield items.updates[index]
            index += 1
        if isinstance(self._outcome, BaseException):
            raise self._outcome
        yield sessions.JobUpdate(end=self._outcome)
