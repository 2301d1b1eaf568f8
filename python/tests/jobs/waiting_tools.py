"""Tools for jobs that wait: for a worker, for their tool, or for a majority."""

from __future__ import annotations

from snakepit import AsyncSession, Session, tool
from snakepit.worker._calls import _callbacks
from tests.jobs.outside import Outside

# The usual limit of a request, short enough for a test to outlast it, and longer than a pause.
REQUEST_TIMEOUT_S = 1.0


@tool
def hold(outside: str, text: str) -> str:
    Outside(outside).hold(text)
    return text


@tool
def echo(text: str = "") -> str:
    return text


@tool
def write(session: Session, outside: str) -> None:
    vars(_callbacks)["TIMEOUT_S"] = REQUEST_TIMEOUT_S
    Outside(outside).hold("held")
    Outside(outside).note("writes")
    session.add("n")


@tool
async def write_async(session: AsyncSession, outside: str) -> None:
    vars(_callbacks)["TIMEOUT_S"] = REQUEST_TIMEOUT_S
    Outside(outside).hold("held")
    Outside(outside).note("writes")
    await session.add("n")
