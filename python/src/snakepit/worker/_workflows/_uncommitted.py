"""Finds the changes that a workflow's step leaves uncommitted in SQLAlchemy's sessions.

They are lost with the step's Flask context or thread, and otherwise whenever a replay skips the step.
Those of a failed try can be committed by the next one.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import re
import sys
import threading
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

_WRITE: Final = re.compile(r"(?is)(?:\s|--[^\n]*|/\*.*?\*/)*+(?:insert|update|delete|merge|replace)\b")
_watcher: Final[ContextVar[Watcher | None]] = ContextVar("snakepit_database_watcher", default=None)
# The thread on which each session of a step has last taken a connection.
_owners: Final[WeakKeyDictionary[Any, threading.Thread]] = WeakKeyDictionary()


class Watcher:
    """Watches the try of a step in whose context it is created."""

    def __init__(self) -> None:
        # Strong references would keep the connections of abandoned sessions out of their pool.
        self.sessions: WeakSet[Any] = WeakSet()
        self.write_transactions: WeakSet[Any] = WeakSet()
        self.has_changes = False
        if hasattr(sys.modules.get("sqlalchemy.orm"), "Session"):
            _listen()
        _watcher.set(self)

    def inspect(self) -> bool:
        """Update and return `has_changes`. A later commit, as in a teardown function, clears it."""
        # A warning must not cost the step its result.
        with contextlib.suppress(Exception):
            self.has_changes = any(it.is_active for it in self.write_transactions) or any(
                it.new or it.deleted or any(map(it.is_modified, it.dirty)) for it in self.sessions
            )
        return self.has_changes


def collect_abandoned_sessions() -> None:
    """Free the connections that `scoped_session` has left on threads that have ended.

    Only the garbage collector can tell those from shared sessions, and it may run too late for the pool.
    """
    sessions = filter(None, (reference() for reference in _owners.keyrefs()))
    if sum(_is_abandoned(session) for session in sessions):
        gc.collect()


def _is_abandoned(session: Any) -> bool:
    """True at most once for each transaction."""
    thread = _owners.get(session)
    if thread is None or thread.is_alive():
        return False
    _owners.pop(session, None)
    return bool(session.in_transaction())


@functools.cache
def _listen() -> None:
    listen, session = sys.modules["sqlalchemy.event"].listen, sys.modules["sqlalchemy.orm"].Session
    for event in ("after_transaction_create", "after_attach"):
        listen(session, event, _on_use)
    listen(session, "after_begin", _on_begin)
    listen(session, "after_commit", _on_commit)


def _on_use(session: Any, _: object) -> None:
    if (watcher := _watcher.get()) is not None:
        watcher.sessions.add(session)


def _on_begin(session: object, _transaction: object, connection: Any) -> None:
    if _watcher.get() is not None:
        _owners[session] = threading.current_thread()
    events = sys.modules["sqlalchemy.event"]
    if _watcher.get() is not None and not events.contains(connection, "after_cursor_execute", _on_statement):
        events.listen(connection, "after_cursor_execute", _on_statement)


def _on_statement(connection: Any, cursor: Any, statement: str, *_: object) -> None:
    with contextlib.suppress(Exception):
        is_write = _WRITE.match(statement) and not connection._is_autocommit_isolation()
        # With RETURNING, some drivers count the rows only once they are fetched.
        has_rows = cursor.rowcount != 0 or cursor.description
        if is_write and has_rows and (watcher := _watcher.get()) is not None:
            watcher.write_transactions.add(connection.get_transaction())


def _on_commit(_session: object) -> None:
    if (watcher := _watcher.get()) is not None:
        watcher.has_changes = False
