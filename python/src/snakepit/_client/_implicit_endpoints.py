"""The connections of clients that were created without endpoints.

Such a client finds its cluster through the environment or the user's login, which may be production. So
`snakepit.testing` can intercept its requests. This happens for each request, because programs often create a
client when they are imported. In a workflow's function, its requests go through the journal.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final

from snakepit._client._workflow_transport import WorkflowTransport
from snakepit._running import workflow_body
from snakepit._transport._aio_endpoints import AsyncEndpoints
from snakepit._transport._base_endpoints import BaseEndpoints
from snakepit._transport._endpoints import Endpoints

# Returns the connection to use instead of the given one.
Interceptor = Callable[[BaseEndpoints], BaseEndpoints]

_current: Final[ContextVar[Interceptor | None]] = ContextVar("snakepit_interceptor", default=None)
# For threads that a tool starts, which don't inherit context variables.
_active: Final[list[tuple[Interceptor, threading.Event]]] = []


@contextlib.contextmanager
def intercepting(interceptor: Interceptor, closed: threading.Event) -> Iterator[None]:
    """Intercept the requests of this block, of its tasks, and of other threads while it runs.

    A tool can outlive its test's client, so other threads are left alone once `closed` is set.
    """
    token = _current.set(interceptor)
    _active.append((interceptor, closed))
    try:
        yield
    finally:
        _active.remove((interceptor, closed))
        _current.reset(token)


def _replacement(endpoints: Any) -> Any:
    if workflow_body.get() is not None:
        return WorkflowTransport(endpoints, is_async=isinstance(endpoints, AsyncEndpoints))
    interceptor = _current.get() or next(
        (it for it, closed in reversed(_active) if not closed.is_set()), None
    )
    return None if interceptor is None else interceptor(endpoints)


class _Interceptable:
    """Works for sync and async connections, because it only passes on what they return."""

    @property
    def may_overlap(self) -> bool:
        real: Any = super()
        return bool(real.may_overlap) and _replacement(self) is None

    def unary(self, *request: Any, **options: Any) -> Any:
        target: Any = _replacement(self) or super()
        return target.unary(*request, **options)

    def unary_all(self, *request: Any, **options: Any) -> Any:
        target: Any = _replacement(self) or super()
        return target.unary_all(*request, **options)

    def stream(self, *request: Any, **options: Any) -> Any:
        target: Any = _replacement(self) or super()
        return target.stream(*request, **options)


class ImplicitEndpoints(_Interceptable, Endpoints):
    """The connection of `connect()`."""


class AsyncImplicitEndpoints(_Interceptable, AsyncEndpoints):
    """The connection of `connect_async()`."""
