"""The input for one turn of a LangGraph chat, whatever has interrupted the turn before it."""

from __future__ import annotations

import uuid
from typing import Any, Final

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, RemoveMessage, ToolMessage
from langchain_core.runnables import RunnableConfig

from snakepit._tools._durable import current_job

# The id of a question begins with this, and then has the idempotency key of its job.
_TURN: Final = "turn:"
_INTERRUPTED: Final = "The tool call was interrupted. It may or may not have taken effect."


def turn_input(graph: Any, config: RunnableConfig, content: str | list[Any]) -> Any:
    """Return the input with which `graph` answers a user's message. Its state must have `messages`.

    If an earlier attempt of the current job has already added the message, this is None, which resumes the
    graph. Otherwise, it has the message, after an error result for each tool call that an interrupted turn
    has left unanswered. Each job runs one turn of a thread.
    """
    latest = graph.get_state(config)
    return _input(latest, graph.get_state(latest.config) if latest.tasks else latest, content)


async def aturn_input(graph: Any, config: RunnableConfig, content: str | list[Any]) -> Any:
    """See `turn_input`."""
    latest = await graph.aget_state(config)
    return _input(latest, await graph.aget_state(latest.config) if latest.tasks else latest, content)


def _input(latest: Any, saved: Any, content: str | list[Any]) -> Any:
    """`latest` includes the writes of an unfinished step. A new input drops them, and starts from `saved`."""
    messages: list[BaseMessage] = saved.values.get("messages", [])
    job = current_job(default=None)
    own = f"{_TURN}{job.idempotency_key if job else uuid.uuid4().hex}/"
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
                or ToolMessage(_INTERRUPTED, tool_call_id=call["id"], name=call["name"], status="error")
                for call in calls
                if call["id"] and call["id"] not in answered
            ]
        else:
            break
    return []
