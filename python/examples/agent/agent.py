"""An agent that plans a task and works through its steps. It talks only MCP, and keeps no state."""

import asyncio
import re
from typing import Any

from mcp import Client
from mcp.types import CallToolResult, TextContent
from models import Model

_STEPS_MAX = 3
_ATTEMPTS = 20


class Tools:
    """Calls tools through one node, and through the next one if it fails. A load balancer can do the same."""

    def __init__(self, urls: list[str]) -> None:
        self._urls = list(urls)

    async def call(self, name: str, /, **arguments: Any) -> CallToolResult:
        """Call a tool. It may run twice. Raises RuntimeError if it fails, or if no node responds."""
        for _ in range(_ATTEMPTS):
            try:
                async with Client(self._urls[0]) as client:
                    result = await client.call_tool(name, arguments)
            except Exception as error:
                # The client reports a lost connection with several kinds of errors.
                failure = error
                self._urls.append(self._urls.pop(0))
                await asyncio.sleep(0.2)
                continue
            if result.is_error:
                texts = (block.text for block in result.content if isinstance(block, TextContent))
                raise RuntimeError(f"the tool {name} failed: {' '.join(texts)}")
            return result
        raise RuntimeError(f"no node has answered the call of {name}; start the cluster") from failure


async def advance(tools: Tools, model: Model, session_id: str, goal: str) -> str | None:
    """Do the next piece of work in a session. Returns what was done, or None if nothing is left."""
    work: Any = (await tools.call("read_work", session_id=session_id)).structured_content
    if not work["plan"]:
        answer = await _ask(model, f"{goal} Answer with a numbered list of {_STEPS_MAX} short steps.")
        # A small model does not always write a list.
        steps = re.findall(r"^\s*\d+[.)]\s*(.+)", answer, re.MULTILINE)[:_STEPS_MAX] or [goal]
        await tools.call("make_plan", session_id=session_id, goal=goal, steps=steps)
        return f"made a plan with {len(steps)} steps"
    for number, step in enumerate(work["plan"], 1):
        if step["file"] is None:
            # A small model would only repeat the chat, so it gets just the goal and the step.
            text = await _ask(model, f"{goal} Write two sentences about only this step: {step['title']}")
            await tools.call("finish_step", session_id=session_id, number=number, text=text)
            return f"finished step {number}: {step['title']}"
    return None


async def _ask(model: Model, request: str) -> str:
    return await asyncio.to_thread(model, [{"role": "user", "content": request}])
