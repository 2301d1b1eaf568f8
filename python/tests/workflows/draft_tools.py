"""Workflows whose steps emit what a script says."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

from snakepit import AsyncSession, step, workflow
from snakepit._running import workflow_step

HOUR = 3600


def is_first_time(path: str) -> bool:
    is_first = not Path(path).exists()
    Path(path).touch()
    return is_first


@step(retries=1, retry_delay_s=0.01)
async def say(session: AsyncSession, actions: list) -> None:
    """Emits each string, and performs each list."""
    for action in actions:
        match action:
            case ["wait", path]:
                while not Path(path).exists():  # noqa: ASYNC110, ASYNC240
                    await asyncio.sleep(0.01)
            case ["once", path, text]:
                session.emit("chat", text if is_first_time(path) else "")
            case ["fail once", path]:
                if is_first_time(path):
                    raise ConnectionError
            case ["crash once", path]:
                if is_first_time(path):
                    os.kill(os.getpid(), signal.SIGKILL)
            case ["emit", name, value]:
                session.emit(name, value)
            case ["repeat", text, count]:
                for _ in range(count):
                    session.emit("chat", text)
            case ["hide the commit"]:
                # Like a worker that freezes before it can report that the part is saved.
                workflow_step.get().parts.confirm = lambda *_: None
            case ["keep last", count]:
                await session.append("chat", "note", keep_last=count)
            case text:
                session.emit("chat", text)


@workflow
async def speak(session: AsyncSession, script: list) -> None:
    """Runs a step for each list, and asks a question for each string."""
    for part in script:
        if isinstance(part, str):
            await session.ask(part, by="*", timeout_s=HOUR)
        else:
            await say(session, part)


@workflow
async def ask_while_busy(session: AsyncSession, gate: str, by: str) -> None:
    """One question is answered and the other is withdrawn, while a step runs."""
    busy = asyncio.ensure_future(say(session, [["wait", gate]]))
    withdrawn = asyncio.ensure_future(session.ask("withdrawn", by=by, timeout_s=HOUR))
    await session.ask("answered", by=by, timeout_s=HOUR)
    await session.wait_for("withdraw", timeout_s=HOUR)
    withdrawn.cancel()
    await busy


@workflow
async def time_out_while_busy(session: AsyncSession, gate: str) -> None:
    busy = asyncio.ensure_future(say(session, [["wait", gate]]))
    with contextlib.suppress(TimeoutError):
        await session.ask("late", by="*", timeout_s=0.5)
    await busy
