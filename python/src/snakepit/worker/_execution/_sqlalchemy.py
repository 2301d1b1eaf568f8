"""Keeps one database error from breaking a long-lived SQLAlchemy session, such as a `scoped_session`.

Until it is rolled back, such a session would fail every later call on its thread.
"""

from __future__ import annotations

import contextlib
import sys
import traceback
from typing import Any

from snakepit.worker._calls._suspension import causes


def roll_back_failed_sessions(error: BaseException) -> None:
    """Roll back the sessions that raised this error or its causes, if their transactions can't continue."""
    orm = sys.modules.get("sqlalchemy.orm")
    if orm is None:
        return
    # A failed rollback must not hide the tool's own error.
    with contextlib.suppress(Exception):
        for cause in causes(error):
            # SQLAlchemy has no list of a thread's sessions, and its errors don't name theirs.
            for frame, _ in traceback.walk_tb(cause.__traceback__):
                session: Any = frame.f_locals.get("self")
                if issubclass(type(session), orm.Session) and (_aborts(cause) or not session.is_active):
                    session.rollback()


def _aborts(error: BaseException) -> bool:
    """Whether the error leaves a transaction unusable. In Postgres, any error from the server does."""
    errors = sys.modules["sqlalchemy.exc"]
    if isinstance(error, errors.DBAPIError):
        is_from_psycopg = hasattr(error.orig, "diag")
        return is_from_psycopg or bool(error.connection_invalidated)
    return isinstance(error, errors.PendingRollbackError)
