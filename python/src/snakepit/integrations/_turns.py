"""Runs one turn of a LangGraph chat, whatever has interrupted the turn before it."""

from __future__ import annotations

import uuid
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Final

from langchain_core.callbacks import AsyncCallbackHandler
from langchain_core.messages import (
    AIMessage,
    AIMessageChunk,
    BaseMessage,
    HumanMessage,
    RemoveMessage,
    ToolMessage,
)
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs
from langgraph.constants import END, START

from snakepit._tools._until_stopped import until_stopped
from snakepit.integrations._interrupts import aresume_input, resume_input
from snakepit.integrations._job_turn import INTERRUPTED, is_stopped, remainder, turn_key

# The id of a question begins with this, and then has the idempotency key of its job.
_TURN: Final = "turn:"


def turn_input(graph: Any, config: RunnableConfig, content: Any, *, interrupt_id: str | None = None) -> Any:
    """Return the input with which `graph` answers a user's message. Its state must have `messages`.

    If an earlier attempt of the current job has already added the message, this is None, which resumes the
    graph. Otherwise, it has the message, after an error result for each tool call that an interrupted turn
    has left unanswered. Each job runs one turn of a thread.

    With `interrupt_id`, `content` is the answer to that interrupt, and a retry never gives it to a later one.
    Raises Invalid if the interrupt isn't pending when the job first runs.
    """
    if interrupt_id is not None:
        return resume_input(graph, config, interrupt_id, content)
    latest = graph.get_state(config)
    return _input(latest, graph.get_state(latest.config) if latest.tasks else latest, content)


async def aturn_input(
    graph: Any, config: RunnableConfig, content: Any, *, interrupt_id: str | None = None
) -> Any:
    """See `turn_input`."""
    if interrupt_id is not None:
        return await aresume_input(graph, config, interrupt_id, content)
    latest = await graph.aget_state(config)
    return _input(latest, await graph.aget_state(latest.config) if latest.tasks else latest, content)


async def astream_turn(
    graph: Any, config: RunnableConfig, content: Any, *, interrupt_id: str | None = None, **options: Any
) -> AsyncGenerator[str]:
    """Answer a user's message or resume an interrupt, as with `turn_input`, and yield the text of the answer.

    A later attempt, or a job that resumes an interrupt, yields the turn's checkpointed text first. After
    `Job.stop`, the stream ends and the partial answer is saved. `options` go to `graph.astream`.
    """
    answer = _Answer()
    stream = graph.astream(
        await aturn_input(graph, config, content, interrupt_id=interrupt_id),
        merge_configs(config, {"callbacks": [answer]}),
        stream_mode=["messages", "values"],
        subgraphs=True,
        **{"durability": "sync"} | options,
    )
    events: Any = until_stopped(stream)
    async with aclosing(events):
        async for namespace, mode, data in events:
            add = answer.add_state if mode == "values" else answer.add_token
            if text := add(namespace, data):
                yield text
    if is_stopped():
        # An update as END keeps the writes of finished tasks, and drops the other tasks.
        await graph.aupdate_state(config, None, as_node=END)
        question = await aturn_input(graph, config, content) if interrupt_id is None else None
        state = (await graph.aget_state(config)).values
        unsaved = answer.unsaved(state.get("messages", []))
        update = question or {"messages": unsaved}
        await graph.abulk_update_state(config, [[(update, START, None)], [(None, END, None)]])
        if not question and (text := answer.add_state((), state)):
            yield text


class _Answer(AsyncCallbackHandler):
    """What the user has seen of a turn. States replay the saved messages, and tokens run ahead of them."""

    def __init__(self) -> None:
        # The messages of the turn, in each graph that has the question. A tool's own agent doesn't have it.
        self._messages: dict[tuple[str, ...], list[BaseMessage]] = {(): []}
        # The ids of the messages that are shown completely, or are older than the turn.
        self._known: set[str | None] = set()
        self._partial: dict[str | None, str] = {}
        self._tool_results: list[BaseMessage] = []

    async def on_tool_end(self, output: Any, **_: Any) -> None:
        """Keep the result, because a node with several calls saves none until all have finished."""
        self._tool_results.append(output)

    def add_token(self, namespace: tuple[str, ...], data: tuple[BaseMessage, Any]) -> str:
        """The text of an event of the stream mode `messages`."""
        chunk = data[0]
        if (
            not isinstance(chunk, AIMessageChunk)
            or namespace not in self._messages
            or chunk.id in self._known
        ):
            return ""
        self._partial[chunk.id] = self._partial.get(chunk.id, "") + chunk.text
        return str(chunk.text)

    def add_state(self, namespace: tuple[str, ...], state: Any) -> str:
        """The text of a state that the user hasn't seen."""
        messages = state.get("messages", []) if isinstance(state, dict) else getattr(state, "messages", [])
        ids = [getattr(message, "id", None) or "" for message in messages]
        questions = [index for index, name in enumerate(ids) if name.startswith(_TURN)]
        if not questions and namespace not in self._messages:
            return ""
        self._known.update(ids[: max(questions, default=0)])
        text = ""
        for message in messages:
            if isinstance(message, AIMessage) and message.id not in self._known:
                self._known.add(message.id)
                # A node may copy the model's text into a new message.
                shown = self._partial.pop(message.id, "")
                text += "" if message.text in self._partial.values() else remainder(message.text, shown)
        if not namespace:
            # The step is over, so whatever isn't in this state is not meant to be saved.
            self._messages, self._partial = {}, {}
        self._messages[namespace] = messages[max(questions, default=0) :]
        return text

    def unsaved(self, saved: list[BaseMessage]) -> list[BaseMessage]:
        """The messages to add to a stopped turn: those of subgraphs, tool results and partial answers."""
        ids = {message.id for message in saved}
        nested = (it for namespace, messages in self._messages.items() if namespace for it in messages)
        added = list({it.id: it for it in nested if it.id not in ids}.values())
        added += _missing_results(saved + added, self._tool_results)
        return added + [
            AIMessage(text, id=it) for it, text in self._partial.items() if text and it not in ids
        ]


def _input(latest: Any, saved: Any, content: str | list[Any]) -> Any:
    """`latest` includes the writes of an unfinished step. A new input drops them, and starts from `saved`."""
    messages: list[BaseMessage] = saved.values.get("messages", [])
    own = f"{_TURN}{turn_key()}/"
    questions = [index for index, message in enumerate(messages) if (message.id or "").startswith(_TURN)]
    start = next((index for index in questions if (messages[index].id or "").startswith(own)), None)
    removed: list[BaseMessage] = []
    if start is not None:
        end = next((index for index in questions if index > start), len(messages))
        # A graph at its start has the input of a later turn.
        if end == len(messages) and "__start__" not in saved.next:
            return None
        # The job is retried after other turns, so its own turn moves to the end.
        removed = [RemoveMessage(id=message.id or "") for message in messages[start:end]]
        messages = messages[:start] + messages[end:]
    question = HumanMessage(content, id=f"{own}{uuid.uuid4().hex[:8]}")
    return {"messages": [*removed, *_missing_results(messages, latest.values.get("messages", [])), question]}


def _missing_results(messages: list[BaseMessage], latest: list[BaseMessage]) -> list[ToolMessage]:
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
