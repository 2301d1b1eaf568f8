"""Lists the checkpoints of one thread or of all, the newest first."""

from __future__ import annotations

import bisect
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from langgraph.checkpoint.base import CheckpointTuple

from snakepit._client._scope import Steps
from snakepit.integrations._checkpoints import records
from snakepit.integrations._checkpoints.records import Found, Key, Query
from snakepit.integrations._checkpoints.serializer import Serializer
from snakepit.integrations._checkpoints.threads import Threads

# The number of checkpoints that are read at once.
_PAGE: Final = 64


class Listing:
    """What remains of one call of `list`."""

    def __init__(
        self, threads: Threads, serializer: Serializer, thread_id: str | None, query: Query, limit: int
    ) -> None:
        # Otherwise a page of recent chats would keep all chats alive.
        self._threads = threads.without_use() if thread_id is None else threads
        self._serializer = serializer
        self._thread_id = thread_id
        self._query = query
        self._remaining = limit
        # The next checkpoint of each thread that has one, in ascending order. None before the first page.
        self._next: list[tuple[Key, str]] | None = None

    @property
    def has_more(self) -> bool:
        """Whether there can be another page."""
        return self._remaining > 0 and self._next != []

    def next_page(self) -> Steps[Iterator[CheckpointTuple]]:
        """The next checkpoints, which may be none."""
        if self._next is not None:
            newest, thread_id = self._next.pop()
            # The page ends where another thread has a newer checkpoint.
            oldest = self._next[-1][0] if self._next else None
            query = replace(self._query, newest=newest)
        elif self._thread_id is not None:
            thread_id, query, oldest = self._thread_id, self._query, None
        else:
            self._next = []
            for thread_id in (yield from self._threads.ids()):
                yield from self._find(thread_id, self._query, 0, None)
            return iter(())
        count = _PAGE if query.metadata else min(_PAGE, self._remaining)
        found = yield from self._find(thread_id, query, count, oldest)
        if found is None:
            return iter(())
        keys = list(found.checkpoints)[: self._remaining]
        self._remaining -= len(keys)
        # Each checkpoint has its own copy of the whole state, so only one is created at a time.
        return (found.load(key, thread_id, self._serializer, None) for key in keys)

    def _find(self, thread_id: str, query: Query, count: int, oldest: Key | None) -> Steps[Found | None]:
        found = yield from self._threads.read(
            thread_id, lambda lists: records.find(lists, self._serializer, query, count, oldest)
        )
        self._next = self._next or []
        if found is not None and found.next_key is not None:
            bisect.insort(self._next, (found.next_key, thread_id))
        return found
