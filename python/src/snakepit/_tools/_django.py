"""Gives Django's database connections the life cycle that they have in a web server.

Django opens one connection per thread, and relies on the end of a request to close it. These functions do
nothing unless the adapter has loaded Django.
"""

from __future__ import annotations

import contextlib
import gc
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from types import MethodType
from typing import Any, Final
from weakref import WeakSet

# Django imports this module when it first sets up a database.
_BACKEND: Final = "django.db.backends.base.base"
# Connections without errors are pinged at most this often.
_HEALTH_CHECK_INTERVAL_S: Final = 1.0


def close_connections(*, keep_reusable: bool = True) -> None:
    """Close this thread's connections. Reusable ones are healthy, and younger than `CONN_MAX_AGE`."""
    if _BACKEND not in sys.modules:
        return
    # A connection that fails to close must not cost a call its result.
    with contextlib.suppress(Exception):
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            # An open transaction belongs to the code around the call, such as a Django `TestCase`.
            if connection.in_atomic_block:
                continue
            if keep_reusable:
                connection.close_if_unusable_or_obsolete()
            else:
                connection.close()


def is_in_transaction() -> bool:
    """Whether this thread is inside `transaction.atomic`, as it is during a Django `TestCase`."""
    if _BACKEND not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return False
    return any(connection.in_atomic_block for connection in sys.modules["django.db"].connections.all())


def connections_of_test_case() -> list[Any]:
    """The calling thread's connections that are inside the transaction of a Django `TestCase`."""
    if "django.test" not in sys.modules or not is_in_transaction():
        return []
    return [
        connection
        for connection in sys.modules["django.db"].connections.all()
        if any(getattr(it, "_from_testcase", False) for it in getattr(connection, "atomic_blocks", ()))
    ]


@contextlib.contextmanager
def borrow(connections: Sequence[Any]) -> Iterator[None]:
    """Use the connections of a thread that waits for this one, and so see its uncommitted rows."""
    own = sys.modules["django.db"].connections
    for connection in connections:
        connection.inc_thread_sharing()
        own[connection.alias] = connection
    try:
        yield
    finally:
        for connection in connections:
            del own[connection.alias]
            connection.dec_thread_sharing()


def has_manual_transaction() -> bool:
    """Whether this thread has turned off autocommit, and has left a SQLite or Postgres transaction open."""
    if _BACKEND not in sys.modules:
        return False
    with contextlib.suppress(Exception):
        connections = sys.modules["django.db"].connections.all(initialized_only=True)
        drivers = [it.connection for it in connections if not it.autocommit and not it.in_atomic_block]
        return any(
            it.in_transaction if hasattr(it, "in_transaction") else it.info.transaction_status
            for it in filter(None, drivers)
        )
    return False


class _HealthChecks:
    """Lets connections recover on threads that we don't control, such as that of the async ORM.

    Concurrent calls share those connections, so closing one after a call could break another call's cursor.
    Instead, Django is told to ping it before its next query, and to reconnect if that fails.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connections: WeakSet[Any] = WeakSet()
        self._is_tracking = False
        self._due_at = 0.0

    def request(self) -> None:
        """Request a health check of the connections that have had an error, or are due for one."""
        base = getattr(sys.modules.get(_BACKEND), "BaseDatabaseWrapper", None)
        if base is None or not hasattr(base, "close_if_health_check_failed"):
            return
        with self._lock:
            if not self._is_tracking:
                self._start_tracking(base)
            is_due = time.monotonic() >= self._due_at
            if is_due:
                self._due_at = time.monotonic() + _HEALTH_CHECK_INTERVAL_S
            suspects = [it for it in self._connections if is_due or it.errors_occurred]
        for connection in suspects:
            # With a pool, the Postgres backend skips the check, assuming that requests return connections.
            connection.close_if_health_check_failed = MethodType(
                base.close_if_health_check_failed, connection
            )
            # A ping would fail in a transaction that is about to roll back to a savepoint.
            if connection.autocommit and not connection.in_atomic_block:
                connection.health_check_enabled = True
                connection.health_check_done = False

    def _start_tracking(self, base: type) -> None:
        self._is_tracking = True
        sys.modules["django.db.backends.signals"].connection_created.connect(self._track)
        # Django has no list of the connections that other threads have already opened.
        self._connections.update(it for it in gc.get_objects() if issubclass(type(it), base))

    def _track(self, connection: object, **_: object) -> None:
        with self._lock:
            self._connections.add(connection)


HEALTH_CHECKS: Final = _HealthChecks()
