"""Reads where a LangGraph thread stands: which turn is the latest, and what that turn has left unfinished."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable
from contextlib import aclosing
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, Final, TypeVar

from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import CheckpointTuple
from langgraph.types import StateSnapshot

from snakepit.integrations._chat_models import TURN
from snakepit.integrations._job_turn import INTERRUPTED

T = TypeVar("T")
# The channel that has the result of a task, such as one call of a split `ToolNode`.
_RETURN: Final = "__return__"


@dataclass(frozen=True)
class Start:
    """How the latest turn began: with its question, if any, after the messages with the `earlier` ids."""

    question: BaseMessage | None
    earlier: frozenset[str]


@dataclass(frozen=True)
class Thread:
    """A graph's thread. Unless `is_async`, its coroutines never suspend, so `run_sync` can run them."""

    graph: Any
    config: RunnableConfig
    is_async: bool

    async def state(self, config: Any = None) -> StateSnapshot:
        """The state at a checkpoint. By default the latest one, with the writes of its finished tasks."""
        state: StateSnapshot = await self._call(self.graph, "get_state", config or self.config)
        return state

    async def start(self, state: StateSnapshot) -> Start:
        """A graph may remove a question from its messages, but the checkpoint of its input still has it."""
        messages = messages_of(state.values)
        index = max(question_indexes(messages), default=None)
        if (entry := await self._latest_input()) is not None:
            earlier = ids_of(messages_of(entry.values))
            given = [it for task in entry.tasks for it in messages_of(task.result)]
            # A turn that is stopped before it begins adds its question without an input.
            if (found := question_indexes(given)) and (index is None or messages[index].id in earlier):
                return Start(given[found[-1]], earlier)
        return Start(None, frozenset()) if index is None else Start(messages[index], ids_of(messages[:index]))

    async def unfinished(self, state: StateSnapshot, saved: list[BaseMessage]) -> list[BaseMessage]:
        """What a new input must add to `saved`, because it drops the tasks of `state` and their subgraphs."""
        added: list[BaseMessage] = []
        for task in state.tasks:
            # A remote subgraph has no checkpoint here.
            if task.state is None or await self._checkpoint(task.state) is None:
                continue
            nested = await self.state(task.state)
            messages, known = messages_of(nested.values), ids_of(saved + added)
            # A tool's own agent doesn't share the chat's messages.
            if shared := [index for index, it in enumerate(messages) if ids_of([it]) & known]:
                # Its prompts and summaries are its own.
                later = (it for it in messages[shared[-1] + 1 :] if isinstance(it, AIMessage | ToolMessage))
                added += with_results(saved + added, later)
                added += await self.unfinished(nested, saved + added)
        results = messages_of(state.values)
        if state.tasks and missing_results(saved + added, results):
            writes = (await self._checkpoint(state.config)).pending_writes
            results = results + [value for _, channel, value in writes if channel == _RETURN]
        return added + missing_results(saved + added, results)

    async def current_checkpoints(self, state: StateSnapshot) -> list[CheckpointTuple]:
        """The checkpoint of a state, and those that its subgraphs have added."""

        def is_current(checkpoint: CheckpointTuple) -> bool:
            return bool(checkpoint.checkpoint["id"] >= state.config["configurable"].get("checkpoint_id", ""))

        # Without a namespace, a listing includes the checkpoints of subgraphs, newest first.
        config = {"configurable": {"thread_id": self.config["configurable"]["thread_id"]}}
        if not self.is_async:
            return list(takewhile(is_current, self.graph.checkpointer.list(config)))
        checkpoints = []
        async with aclosing(self.graph.checkpointer.alist(config)) as listing:
            async for checkpoint in listing:
                if not is_current(checkpoint):
                    break
                checkpoints.append(checkpoint)
        return checkpoints

    async def latest_checkpoint(self, namespace: str) -> CheckpointTuple | None:
        """That of the graph, or of one run of a subgraph."""
        address = {"thread_id": self.config["configurable"]["thread_id"], "checkpoint_ns": namespace}
        found: CheckpointTuple | None = await self._checkpoint({"configurable": address})
        return found

    async def _latest_input(self) -> StateSnapshot | None:
        options = {"filter": {"source": "input"}, "limit": 1}
        if self.is_async:
            found = [it async for it in self.graph.aget_state_history(self.config, **options)]
        else:
            found = list(self.graph.get_state_history(self.config, **options))
        return found[0] if found else None

    async def _checkpoint(self, config: Any) -> Any:
        return await self._call(self.graph.checkpointer, "get_tuple", config)

    async def _call(self, owner: Any, method: str, config: Any) -> Any:
        if self.is_async:
            return await getattr(owner, f"a{method}")(config)
        return getattr(owner, method)(config)


def run_sync(coroutine: Coroutine[Any, Any, T]) -> T:
    """The result of a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError


def messages_of(state: Any) -> list[Any]:
    """The messages in the values of a state."""
    messages = state.get("messages") if isinstance(state, dict) else getattr(state, "messages", None)
    return messages if isinstance(messages, list) else []


def ids_of(messages: list[Any]) -> frozenset[str]:
    """Without the reducer `add_messages`, some messages have no id."""
    return frozenset(filter(None, (getattr(it, "id", None) for it in messages)))


def question_indexes(messages: list[Any]) -> list[int]:
    """Where turns begin."""
    return [index for index, it in enumerate(messages) if (getattr(it, "id", None) or "").startswith(TURN)]


def with_results(chat: list[BaseMessage], added: Iterable[BaseMessage]) -> list[BaseMessage]:
    """Messages to add to a chat. Calls that are open before one of them count as interrupted."""
    whole = list(chat)
    for message in added:
        if not isinstance(message, ToolMessage):
            whole += missing_results(whole, [])
        whole.append(message)
    return whole[len(chat) :]


def missing_results(messages: list[BaseMessage], latest: list[BaseMessage]) -> list[ToolMessage]:
    """The results that the tool calls at the end of a chat lack. Calls that did finish keep their own."""
    answered = set()
    for message in reversed(messages):
        if isinstance(message, ToolMessage):
            answered.add(message.tool_call_id)
        elif isinstance(message, AIMessage):
            # Some providers number their calls anew in each turn, so older results do not count.
            finished = {
                it.tool_call_id: it for it in latest if isinstance(it, ToolMessage) and it not in messages
            }
            calls: list[Any] = [*message.tool_calls, *message.invalid_tool_calls]
            return [
                finished.get(call["id"])
                or ToolMessage(INTERRUPTED, tool_call_id=call["id"], name=call["name"], status="error")
                for call in calls
                if call["id"] and call["id"] not in answered
            ]
        else:
            break
    return []
