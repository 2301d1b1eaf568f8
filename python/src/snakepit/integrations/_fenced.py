"""Sends the requests of an integration through the worker's connection while a job runs.

They then carry the token of the attempt, so the cluster rejects them once it is over. The choice is made for
each request, because programs create their checkpointer once, when the adapter is imported.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, cast

from snakepit._client._sender import AsyncSender, Sender
from snakepit._running import current
from snakepit._transport._methods import Method
from snakepit._transport._targets import is_named
from snakepit._transport._wording import HINT, split_hint
from snakepit.errors import Denied

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

# Chats are sessions of their own, and the token alone allows only the session of the job.
_ALL_SESSIONS: Final = ("x-snakepit-sessions", "all")
_DENIED_HINT: Final = (
    "in a job, this integration has the permissions of the job's user; to use its own, pass endpoints to it"
)


def fence(
    sender: Sender | AsyncSender, endpoints: str | Sequence[str], timeout_s: float | None = None
) -> None:
    """Use the worker's connection in jobs, unless the user has named a cluster, which may be another one."""
    if not is_named(endpoints):
        transport = _Transport(sender.transport, timeout_s, is_async=isinstance(sender, AsyncSender))
        sender.transport = cast(Any, transport)


def in_this_call(function: Callable[..., Any]) -> Callable[..., Any]:
    """A function that stays part of the running call, even on a thread that lacks its context."""
    if (call := current.get()) is None:
        return function

    @functools.wraps(function)
    def bound(*positional: Any, **named: Any) -> Any:
        token = current.set(current.get() or call)
        try:
            return function(*positional, **named)
        finally:
            current.reset(token)

    return bound


class _Transport:
    """A sync or async transport. Integrations use no streams."""

    def __init__(self, outside: Any, timeout_s: float | None, *, is_async: bool) -> None:
        self._outside = outside
        self._timeout_s = timeout_s
        self._is_async = is_async

    def unary(self, method: Method[Any, Any], request: Any, *, timeout_s: float | None = None) -> Any:
        """Send a request."""
        call = cast("Invocation | None", current.get())
        # A task that the job has left running in the background is not part of the attempt.
        job = None if call is None or call.has_finished else call.job
        if call is None or job is None or not call.callbacks.has_all_sessions:
            return self._outside.unary(method, request, timeout_s=timeout_s)
        session = call.callbacks.async_session(call) if self._is_async else call.callbacks.session(call)
        method = replace(method, metadata=(*method.metadata, _ALL_SESSIONS))
        with _explain_denial():
            sent = session._sender.transport.unary(method, request, timeout_s=timeout_s or self._timeout_s)
        return _response(sent) if self._is_async else sent


async def _response(sent: Awaitable[Any]) -> Any:
    with _explain_denial():
        return await sent


@contextlib.contextmanager
def _explain_denial() -> Iterator[None]:
    try:
        yield
    except Denied as error:
        text, hint = split_hint(error.message)
        error.hint = f"{hint}; {_DENIED_HINT}" if hint else _DENIED_HINT
        error.message = f"{text}{HINT}{error.hint}"
        raise
