"""Finds the lists of a thread, and repeats an operation if the thread was rewritten or deleted meanwhile."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from snakepit._client._scope import Scope, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit.errors import Conflict, SessionNotFoundError
from snakepit.integrations import _sealing
from snakepit.integrations._checkpoints.lists import SIDE, Lists
from snakepit.integrations._ownership import link
from snakepit.integrations._storage import (
    Commit,
    apply_ttl,
    create_session,
    despite_conflicts,
    find_sessions,
    find_variable,
    name_for,
    seen,
    without_use,
)

T = TypeVar("T")

# The number of threads whose index stays in memory. Others are read again.
_CACHED_MAX: Final = 256


class Threads:
    """The threads with one prefix."""

    def __init__(self, prefix: str, ttl_s: int | None, *, is_use: bool = True) -> None:
        self._prefix = prefix
        self._is_use = is_use
        self._ttl_s = ttl_s
        self._cached: OrderedDict[str, Lists] = OrderedDict()
        self._lock = threading.Lock()

    def without_use(self) -> Threads:
        """The same threads for a search. Its reads do not extend their lives, and have their own cache."""
        return Threads(self._prefix, self._ttl_s, is_use=False)

    def ids(self) -> Steps[list[str]]:
        """The ids of all threads."""
        found = yield from find_sessions(f"{self._prefix}langgraph/*", "thread_id")
        # The pattern also matches the threads of a checkpointer whose prefix is longer.
        return [thread_id for name, (thread_id,) in found if name == self._scope(thread_id).id]

    def seal_like(self, thread_id: str, source_id: str) -> Steps[None]:
        """Create a thread with the subject of another one, if that one is sealed."""
        if subject := _sealing.subject_of((yield from _sealing.locate(self._scope(source_id)))):
            scope = yield from _sealing.locate_for_write(self._scope(thread_id), subject)
            yield from create_session(scope, self._ttl_s, {"thread_id": thread_id})

    def delete(self, thread_id: str) -> Steps[None]:
        """Delete a thread, if it exists."""
        yield from _sealing.delete(self._scope(thread_id))
        self._forget(thread_id)

    def write(self, thread_id: str, operation: Callable[[Lists], Steps[None]]) -> Steps[None]:
        """Run an operation that ends with a write. Creates the thread if it does not exist."""
        yield from link(self._scope(thread_id), thread_id)
        if _sealing.sealed_caller():
            # A cached thread may belong to another subject.
            yield from _sealing.locate_for_write(self._scope(thread_id))

        def write(lists: Lists) -> Steps[None]:
            if not lists.has_ttl:
                yield from apply_ttl(lists.scope, self._ttl_s)
                lists.has_ttl = True
            yield from operation(lists)

        yield from self._repeat(thread_id, write, creates=True)

    def read(self, thread_id: str, operation: Callable[[Lists], Steps[T]]) -> Steps[T | None]:
        """Run an operation on the lists that are in use at its end. Returns None if there is no thread."""
        return self._repeat(thread_id, lambda lists: while_in_use(lists, operation(lists)), creates=False)

    def change(self, thread_id: str, operation: Callable[[Lists], Steps[None]]) -> Steps[None]:
        """Run an operation that may rewrite the thread. Does nothing if there is no thread."""
        # With old lists, the operation could find nothing to do, and so never notice that they are old.
        self._forget(thread_id)
        yield from self._repeat(thread_id, operation, creates=False)
        self._forget(thread_id)

    def _repeat(
        self, thread_id: str, operation: Callable[[Lists], Steps[T]], *, creates: bool
    ) -> Steps[T | None]:
        def attempt() -> Steps[T | None]:
            try:
                lists = yield from self._open(thread_id, creates=creates)
                return None if lists is None else (yield from operation(lists))
            except Conflict:
                self._forget(thread_id)
                raise
            except SessionNotFoundError as error:
                self._forget(thread_id)
                raise Conflict(error.message) from None

        # The first conflict usually shows only that the cache was old, so it does not count.
        return despite_conflicts(attempt)

    def _open(self, thread_id: str, *, creates: bool) -> Steps[Lists | None]:
        with self._lock:
            if thread_id in self._cached:
                self._cached.move_to_end(thread_id)
                return self._cached[thread_id]
        scope = yield from (_sealing.locate_for_write if creates else _sealing.locate)(self._scope(thread_id))
        side = yield from find_variable(scope, SIDE)
        if side is not None:
            lists = Lists(scope, side.value, (seen(SIDE, side),))
        elif creates:
            yield from create_session(scope, self._ttl_s, {"thread_id": thread_id})
            changed: Mapping[str, pb.Changed] = yield Commit(scope, seen(SIDE, None)).set(SIDE, "a").call()
            lists = Lists(scope, "a", (seen(SIDE, changed[SIDE]),))
        else:
            return None
        with self._lock:
            lists = self._cached.setdefault(thread_id, lists)
            if len(self._cached) > _CACHED_MAX:
                self._cached.popitem(last=False)
        return lists

    def _forget(self, thread_id: str) -> None:
        with self._lock:
            self._cached.pop(thread_id, None)

    def _scope(self, thread_id: str) -> Scope:
        scope = Scope(f"{self._prefix}langgraph/{name_for(thread_id)}")
        return scope if self._is_use else without_use(scope)


def while_in_use(lists: Lists, read: Steps[T]) -> Steps[T]:
    """The result of a read. Raises Conflict if the thread was rewritten or deleted since it was opened."""
    try:
        result = yield from read
    except (LookupError, ValueError):
        # Old positions lead to the wrong items, which cannot be deserialized.
        yield from _require_in_use(lists)
        raise
    yield from _require_in_use(lists)
    return result


def _require_in_use(lists: Lists) -> Steps[None]:
    if seen(SIDE, (yield from find_variable(lists.scope, SIDE))) != lists.conditions[0]:
        raise Conflict(f"session {lists.scope.id} was pruned or deleted while it was read", hint="read again")
