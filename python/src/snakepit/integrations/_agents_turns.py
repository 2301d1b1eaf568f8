"""Runs one turn of an OpenAI Agents SDK chat, or continues it from the items of earlier attempts."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from agents import Agent, ItemHelpers, RunHooks, Runner

from snakepit._tools._until_stopped import until_stopped
from snakepit.errors import Invalid
from snakepit.integrations._job_turn import INTERRUPTED, is_stopped, remainder, turn_key


async def stream_turn(agent: Agent[Any], session: Any, content: Any, **options: Any) -> AsyncGenerator[str]:
    """Answer a user's message in a `SnakepitSession`, and yield the text of the answer.

    A later attempt of the current job yields the saved text first, and continues after the finished tool
    calls. After `Job.stop`, the stream ends and the partial answer is saved. Each job runs one turn of a
    session. `content` is a string or a list of input parts, and `options` go to `Runner.run_streamed`.
    """
    turn = _Turn(session, await session._connection.run(session._begin_turn(turn_key())))
    question = {"role": "user", "content": content}
    if shown := turn.text():
        yield shown
    if turn.items and turn.items[-1].get("role") == "assistant":
        return
    await turn.answer_open_calls()
    deltas: Any = until_stopped(turn.run(_after_handoffs(agent, turn.items), question, options))
    async with aclosing(deltas):
        async for delta in deltas:
            shown += delta
            yield delta
    if is_stopped():
        await turn.add_items(turn.round if turn.items else [question])
        await turn.answer_open_calls()
        if partial := remainder(shown, turn.text()):
            await turn.add_items([{"role": "assistant", "content": partial}])
    if unseen := remainder(turn.text(), shown):
        yield unseen


class _Turn:
    """The session that the runner sees during a turn.

    The SDK saves a round, which is a model response with its tool results, when its last tool has finished.
    This class saves the earlier results as they arrive, and skips them when the SDK saves the round.
    """

    def __init__(self, session: Any, items: list[Any]) -> None:
        self.items = items
        # The latest round if it calls tools, and its position in `items`.
        self.round: list[Any] = []
        self._round_start = len(items)
        self._session = session
        self._lock = asyncio.Lock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    async def add_items(self, items: list[Any]) -> None:
        """Save the items that the current round hasn't saved yet."""
        async with self._lock:
            saved = set(map(_key, self.items[self._round_start :]))
            new = [item for item in items if _key(item) not in saved]
            # The write completes even if this task is cancelled.
            self.items += new
            await self._session.add_items(new)

    async def answer_open_calls(self) -> None:
        """Providers reject a history in which a call has no output."""
        output = {"type": "function_call_output", "output": INTERRUPTED}
        await self.add_items([output | {"call_id": call_id} for call_id in _open_calls(self.items)])

    def text(self) -> str:
        """The saved text of the answer."""
        contents = (item["content"] for item in self.items if item.get("role") == "assistant")
        parts = (part for it in contents for part in ([{"text": it}] if isinstance(it, str) else it))
        return "".join(part.get("text") or "" for part in parts)

    async def run(self, agent: Agent[Any], question: Any, options: Any) -> AsyncGenerator[str]:
        """Run the agent, and yield its tokens."""
        options = options | {"session": self, "hooks": self._hooks(options.get("hooks") or RunHooks())}
        result = Runner.run_streamed(agent, [] if self.items else [question], **options)
        events: Any = result.stream_events()
        try:
            async for event in events:
                if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
                    yield event.data.delta
        finally:
            # Closing the stream alone would wait for the whole run.
            result.cancel()
            await events.aclose()
        if result.interruptions:
            error = Invalid("stream_turn can't ask for a tool's approval", hint="run this agent with Runner")
            vars(error)["retry"] = False
            raise error
        if self.items[-1].get("type") == "function_call_output":
            # With `tool_use_behavior`, a tool gives the answer. As a message, it marks the turn as finished.
            await self.add_items([{"role": "assistant", "content": str(result.final_output)}])

    def _hooks(self, given: Any) -> Any:
        """The caller's hooks, plus those that record the round."""

        async def on_llm_end(context: Any, agent: Any, response: Any) -> None:
            items = response.to_input_items()
            self.round, self._round_start = items if _open_calls(items) else [], len(self.items)
            await given.on_llm_end(context, agent, response)

        async def on_tool_end(context: Any, agent: Any, tool: Any, result: Any) -> None:
            # Only the SDK can encode the output of a tool that has an output schema.
            if getattr(context, "tool_call", None) and not getattr(tool, "output_json_schema", None):
                self.round.append(ItemHelpers.tool_call_output_item(context.tool_call, result))
                if _open_calls(self.round):
                    await self.add_items(self.round)
            await given.on_tool_end(context, agent, tool, result)

        hooks: Any = RunHooks()
        vars(hooks).update({name: getattr(given, name) for name in dir(hooks) if name.startswith("on_")})
        hooks.on_llm_end, hooks.on_tool_end = on_llm_end, on_tool_end
        return hooks


def _key(item: Any) -> tuple[Any, Any]:
    """Identifies an item within one round."""
    return item.get("type"), item.get("call_id") or item.get("id") or repr(item)


def _open_calls(items: list[Any]) -> list[str]:
    """The ids of the function calls without an output. Some providers reuse ids, so the last item counts."""
    last = {item["call_id"]: item["type"] for item in items if "call_id" in item}
    return [call_id for call_id, kind in last.items() if kind == "function_call"]


def _after_handoffs(agent: Agent[Any], items: list[Any]) -> Agent[Any]:
    """The agent that was in charge after these items."""
    for item in items:
        for handoff in agent.handoffs:
            # In older releases, a `Handoff` doesn't reveal its agent, so the model must hand off again.
            target = reference() if (reference := getattr(handoff, "_agent_ref", None)) else handoff
            if isinstance(target, Agent) and item.get("output") == json.dumps({"assistant": target.name}):
                agent = target
    return agent
