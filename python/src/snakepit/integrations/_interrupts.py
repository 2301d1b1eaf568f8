"""Answers one interrupt of a LangGraph thread, and no other, however often the job runs.

Resuming by id isn't enough: if a node has the answer already, LangGraph gives it to its next interrupt.
So a step stores how many answers the node had at first, and a retry sends one only if that still holds.
The step also stores the turn, because a later one drops the interrupt.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, NoReturn

from langgraph.checkpoint.base import CheckpointTuple
from langgraph.checkpoint.serde.types import INTERRUPT, RESUME
from langgraph.types import Command

from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid
from snakepit.integrations._graph_thread import Thread
from snakepit.worker._jobs._steps import step


async def resume_input(thread: Thread, state: Any, turn: str | None, interrupt_id: str, answer: Any) -> Any:
    """The input that answers an interrupt, or None if an earlier attempt has answered it.

    `turn` is the id of the latest question, if the thread still has one.
    """
    counts = _count_answers(await thread.current_checkpoints(state), interrupt_id)

    def resume(interrupt_id: str) -> Any:
        if all(interrupt.id != interrupt_id for interrupt in state.interrupts):
            _refuse()
        return {"turn": turn, "counts": counts}

    async def resume_async(interrupt_id: str) -> Any:
        return resume(interrupt_id)

    record = step(resume_async if thread.is_async else resume, name="resume", each_call=True)
    first: Any = await record(interrupt_id) if thread.is_async else record(interrupt_id)
    # Open jobs may have stored only the counts.
    first = {"turn": turn, "counts": first} if isinstance(first, list) else first
    if turn not in (None, first["turn"]):
        _refuse()
    return Command(resume={interrupt_id: answer}) if counts == first["counts"] else None


def _count_answers(checkpoints: Iterable[CheckpointTuple], interrupt_id: str) -> list[int]:
    """How many answers each task that has raised an interrupt has received."""
    counts = []
    for checkpoint in checkpoints:
        writes = {(task, channel): value for task, channel, value in checkpoint.pending_writes or ()}
        for (task, channel), value in writes.items():
            raised = value if isinstance(value, Sequence) else [value]
            if channel == INTERRUPT and any(interrupt.id == interrupt_id for interrupt in raised):
                counts.append(len(writes.get((task, RESUME), ())))
    return counts


def _refuse() -> NoReturn:
    hint = "graph.get_state(config).interrupts has the pending ones"
    raise mark_final(Invalid("the interrupt is no longer pending", hint=hint))
