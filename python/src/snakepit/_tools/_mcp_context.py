"""The parameter `ctx: Context` of tools that were written for FastMCP or for the MCP SDK.

There the server fills it in. Here a tool gets a stand-in, with which it can log but cannot ask its client.
"""

from __future__ import annotations

import logging
from typing import Any, Final

logger: Final = logging.getLogger("snakepit.tool")


def is_context(kind: type) -> bool:
    """Whether a class is such a context."""
    return any(
        base.__name__ == "Context" and base.__module__.startswith(("fastmcp.", "mcp."))
        for base in kind.__mro__
    )


class StandIn:
    """Writes messages for the client to the log of the worker."""

    async def log(self, *parts: object, **details: object) -> None:
        """The two libraries differ in the order of the level and the message, so this logs both."""
        _log(logging.INFO, parts, details)

    async def debug(self, *parts: object, **details: object) -> None:
        _log(logging.DEBUG, parts, details)

    async def info(self, *parts: object, **details: object) -> None:
        _log(logging.INFO, parts, details)

    async def warning(self, *parts: object, **details: object) -> None:
        _log(logging.WARNING, parts, details)

    async def error(self, *parts: object, **details: object) -> None:
        _log(logging.ERROR, parts, details)

    async def report_progress(self, *parts: object, **details: object) -> None:
        """The node sends progress by itself while a tool runs."""
        _log(logging.DEBUG, ("progress", *parts), details)

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"in Snakepit, a Context of MCP can only log, and has no {name}; "
            "use the parameter `session: Session` for state, and yield values for progress"
        )


class ContextField:
    """Makes the default of the parameter, like a `Field` of pydantic."""

    default_factory = StandIn

    def is_required(self) -> bool:
        return False

    def get_default(self, **_: object) -> StandIn:
        return StandIn()


def _log(level: int, parts: tuple[object, ...], details: dict[str, object]) -> None:
    texts = [*map(str, parts), *(f"{name}={value}" for name, value in details.items())]
    logger.log(level, "%s", " ".join(texts))
