"""The optional base class of adapters."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar, Literal, cast

from snakepit._running import current
from snakepit.errors import Refused

if TYPE_CHECKING:
    from snakepit._client._session import Session


class Adapter:
    """Optional base class for an adapter, which is a module or class that defines tools.

    A plain class with `@tool` methods works too.

    By default, the worker creates a new instance for every request. To keep one instance per worker, for
    example to load a model only once, set ``instance = "worker"`` in the class or
    SNAKEPIT_WORKER_INSTANCE=worker in the environment. If the pool has several slots, multiple threads can
    use that instance concurrently.

    Define `initialize` and `cleanup`, sync or async, to run code before an instance is first used and after
    it is last used.
    """

    instance: ClassVar[Literal["request", "worker"]] = "request"

    @property
    def session(self) -> Session:
        """The caller's session. Raises Refused outside a tool call."""
        call = current.get()
        if call is None:
            raise Refused(
                "there is no session because no call is running in this thread",
                hint="use it inside a tool; for a thread that the tool starts, store it before: "
                "session = self.session",
            )
        return cast("Session", call.session)
