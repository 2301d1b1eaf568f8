"""Answers one interrupt of a LangGraph thread, and no other, however often the job runs.

Resuming by id isn't enough: if a node has the answer already, LangGraph gives it to its next interrupt.
So a step stores how many answers the node had at first, and a retry sends one only if that still holds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import CheckpointTuple
from langgraph.checkpoint.serde.types import INTERRUPT, RESUME
from langgraph.types import Command

from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid
from snakepit.worker._jobs._steps import step


def resume_input(graph: Any, config: RunnableConfig, interrupt_id: str, answer: Any) -> Any:
    """The input that answers an interrupt, or None if an earlier attempt has answered it."""
    state = graph.get_state(config)
    checkpoints = takewhile(lambda it: _is_current(it, state), graph.checkpointer.list(_thread(config)))
    counts = _count_answers(checkpoints, interrupt_id)

    def resume(interrupt_id: str) -> list[int]:
        return _require_pending(state, interrupt_id, counts)

    first = step(resume, name="resume", each_call=True)(interrupt_id)
    return Command(resume={interrupt_id: answer}) if counts == first else None


async def aresume_input(graph: Any, config: RunnableConfig, interrupt_id: str, answer: Any) -> Any:
    """See `resume_input`."""
    state = await graph.aget_state(config)
    checkpoints = []
    listing = graph.checkpointer.alist(_thread(config))
    async for checkpoint in listing:
        if not _is_current(checkpoint, state):
            break
        checkpoints.append(checkpoint)
    await listing.aclose()
    counts = _count_answers(checkpoints, interrupt_id)

    async def resume(interrupt_id: str) -> list[int]:
        return _require_pending(state, interrupt_id, counts)

    first = await step(resume, name="resume", each_call=True)(interrupt_id)
    return Command(resume={interrupt_id: answer}) if counts == first else None


def _thread(config: RunnableConfig) -> RunnableConfig:
    """Without a namespace, a listing includes the checkpoints of subgraphs, newest first."""
    return {"configurable": {"thread_id": config["configurable"]["thread_id"]}}


def _is_current(checkpoint: CheckpointTuple, state: Any) -> bool:
    return bool(checkpoint.checkpoint["id"] >= state.config["configurable"].get("checkpoint_id", ""))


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


def _require_pending(state: Any, interrupt_id: str, counts: list[int]) -> list[int]:
    if all(interrupt.id != interrupt_id for interrupt in state.interrupts):
        hint = "graph.get_state(config).interrupts has the pending ones"
        raise mark_final(Invalid("the interrupt is no longer pending", hint=hint))
    return counts
