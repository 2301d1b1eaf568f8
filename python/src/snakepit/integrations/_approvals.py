"""Approvals in chat turns: how a turn reports that it is paused, and how a workflow asks for the answers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from typing import Any, cast

from snakepit._client._aio_session import AsyncSession
from snakepit._client._ops.variables import NO_DEFAULT
from snakepit._tools._durable import current_job, mark_final, require_workflow, set_result
from snakepit._tools._tool import is_atomic
from snakepit._values import _encoding
from snakepit.errors import Invalid, WrongResult
from snakepit.worker._jobs._items import Encoded


def pause(text: str, interrupts: Iterable[tuple[str, Any]]) -> None:
    """Make the id and the value of each pending interrupt the turn's result, along with its text so far."""
    result = {"text": text, "interrupts": [{"id": name, "value": value} for name, value in interrupts]}
    # The tool's annotation describes only its tokens, and an encoded result isn't checked against it.
    set_result(Encoded(*_encoding.encode(result, name="the interrupts")))


async def run_turn(
    session: AsyncSession,
    tool: Callable[..., Any],
    content: Any,
    /,
    *,
    by: str | Sequence[str],
    timeout_s: float | timedelta,
    default: Any = NO_DEFAULT,
    exclude_submitter: bool = False,
    **arguments: Any,
) -> Any:
    """In a workflow, run a chat turn as a child job, ask a question for each interrupt, and return its text.

    `tool` is a serial generator with an `AsyncTransaction`, and passes its parameters `content` and
    `interrupt_id` on to its framework's turn. It also gets `arguments`. Each answer resumes the turn in a new
    child job, and a stop of the workflow stops the running one. The other options are those of `Session.ask`.

    As with any `submit`, a replay with another `content` or other `arguments` blocks the workflow.
    """
    require_workflow("run_turn")
    if not callable(cast("object", tool)) or not is_atomic(tool):
        # The result of any other generator is only its last token.
        hint = "make it serial, and give it the parameter `session: AsyncTransaction`"
        raise mark_final(Invalid("run_turn needs the function of an atomic tool", hint=hint))
    turn = {"content": content}
    while True:
        child = await session.submit(tool, **turn, **arguments)
        try:
            result = await child.result()
        except WrongResult as paused:
            if not isinstance(result := paused.value, dict):
                raise
        except asyncio.CancelledError:
            if current_job().stopped:
                await child.stop()
            raise
        if not isinstance(result, dict) or not result.get("interrupts"):
            return result
        first = result["interrupts"][0]
        answer = await session.ask(
            first["value"], by=by, timeout_s=timeout_s, default=default, exclude_submitter=exclude_submitter
        )
        turn = {"content": answer.value, "interrupt_id": first["id"]}
