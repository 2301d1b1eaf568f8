"""Makes a call look like a request to Django, Flask and SQLAlchemy, if the adapter has loaded them."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any, Final

from snakepit._running import workflow_step
from snakepit._tools import _django, _scopes
from snakepit.worker._execution import _children, _sqlalchemy
from snakepit.worker._runtime._main_thread import is_main_thread
from snakepit.worker._workflows import _uncommitted

_NO_SCOPE: Final = contextlib.nullcontext()


def request_scope(*, is_async: bool) -> AbstractContextManager[None]:
    """The context manager to run a call in."""
    if "django" in sys.modules or "flask" in sys.modules or "sqlalchemy.orm" in sys.modules:
        return _scope(is_async=is_async)
    return _NO_SCOPE


@_scopes.scope
def _scope(*, is_async: bool) -> Iterator[None]:
    _django.close_connections()
    _django.HEALTH_CHECKS.request()
    step = workflow_step.get()
    watcher = step and _uncommitted.Watcher()
    try:
        with _flask_scope(is_async=is_async):
            try:
                yield
                if watcher:
                    watcher.inspect()
            finally:
                # A forked child must not close the connections that it shares with the worker.
                _children.end_if_child(sys.exception())
        if step and watcher and (watcher.has_changes or _django.has_manual_transaction()):
            step.warn_of_uncommitted_changes()
    except Exception as error:
        # Async tools share their thread, and so its sessions, with calls that are still running.
        if not is_async:
            _sqlalchemy.roll_back_failed_sessions(error)
        if step and watcher and watcher.inspect():
            step.warn_of_uncommitted_changes()
        raise
    finally:
        _django.close_connections()


def _flask_scope(*, is_async: bool) -> AbstractContextManager[None]:
    flask = sys.modules.get("flask")
    # The proxy is false unless the adapter has pushed an application context.
    app = getattr(flask, "current_app", None)
    if not app:
        return _NO_SCOPE
    if is_main_thread() and not is_async:
        return _shared_app_context(app)
    return _own_app_context(flask)


@_scopes.scope
def _shared_app_context(app: Any) -> Iterator[None]:
    """Use the adapter's context, like a script. After a database error, its session needs a rollback."""
    try:
        yield
    except Exception as error:
        session = getattr(app.extensions.get("sqlalchemy"), "session", None)
        with contextlib.suppress(Exception):
            if session is not None and isinstance(error, sys.modules["sqlalchemy.exc"].SQLAlchemyError):
                session.rollback()
        raise


@_scopes.scope
def _own_app_context(flask: Any) -> Iterator[None]:
    """Push a new context. Concurrent calls would otherwise share `g`, and one database transaction."""
    context = flask.current_app.app_context()
    # A step sees what its workflow has put into `g`, but doesn't tear that down.
    inherited = {} if workflow_step.get() is None else dict(vars(flask.g))
    vars(context.g).update(inherited)
    context.push()
    try:
        yield
    finally:
        for name, value in inherited.items():
            if context.g.get(name) is value:
                context.g.pop(name, None)
        if flask.g._get_current_object() is context.g:
            context.pop(sys.exception())
        else:
            # The tool has left a context of its own on top, so Flask would refuse to pop ours.
            flask.current_app.do_teardown_appcontext(sys.exception())
