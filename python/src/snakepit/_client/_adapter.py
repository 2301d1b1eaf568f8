"""The optional base class of adapters."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Literal, cast

from snakepit._running import current
from snakepit.errors import Refused

if TYPE_CHECKING:
    from snakepit._client._session import Session


class Adapter:
    """A base class for classes of tools. A plain class with `@tool` methods works too.

    By default each request gets its own instance. If `instance` or the environment variable
    SNAKEPIT_WORKER_INSTANCE is `worker`, one instance serves all requests, from several threads if the pool
    has several slots. If a subclass defines `initialize` or `cleanup`, sync or async, they are called before
    the first and after the last use of an instance.
    """

    instance: ClassVar[Literal["request", "worker"]] = "request"

    @property
    def session(self) -> Session:
        """The caller's session. Raises Refused outside a call."""
        call = current.get()
        if call is None:
            raise Refused(
                "there is no session because no call is running in this thread",
                hint="use it inside a tool; for a thread that the tool starts, store it before: "
                "session = self.session",
            )
        return cast("Session", call.session)
