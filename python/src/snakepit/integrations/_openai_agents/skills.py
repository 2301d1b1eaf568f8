"""Adapts what an agent's skills and plugins add: script tools, readers and MCP servers.

The SDK keeps these in the agent's private plan. A reader only looks at memory, but it also selects its skill
for the rest of the run. So readers aren't recorded, and run again in every attempt.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Final

from agents.tool_context import ToolContext

from snakepit.integrations._openai_agents import servers, tools
from snakepit.integrations._openai_agents.runs import current_run

READER: Final = "read_skill"


async def prepare(adapted: Any, original: Any, context: Any, *, is_recorded: bool) -> tuple[Any, ...]:
    """Adapt the plan of an agent's copy. Returns the tools of its skills, which need nothing further."""
    if not hasattr(adapted, "_skill_plan"):
        # This release of the SDK has no skills.
        return ()
    # Lazy skills and plugins replace the plan when they are loaded.
    await adapted._bind_configuration(instructions=False)
    plan = adapted._skill_plan
    if plan is not vars(adapted).get("snakepit_plan"):
        plugins = _with_steps(plan.plugins, original) if is_recorded else plan.plugins
        plan = dataclasses.replace(plan, skills=_with_script_step(plan.skills), plugins=plugins)
        vars(adapted).update(_skill_plan=plan, snakepit_plan=plan)
    own: tuple[Any, ...] = plan.skills.tools if plan.skills else ()
    await _repeat_reads(own, context)
    return own


def share(adapted: Any, clone: Any) -> None:
    """Give an agent's adapted plan to the clone that runs in its place."""
    clone._skill_plan = adapted._skill_plan


def _with_steps(plugins: Any, original: Any) -> Any:
    """The SDK lists a server only once, even if the agent and several plugins have it."""
    by_server = {id(it.client): it for it in plugins.bindings}
    for server in original.mcp_servers:
        by_server.pop(id(server), None)
    bindings = (dataclasses.replace(it, client=servers.adapt(it.client)) for it in by_server.values())
    return dataclasses.replace(plugins, bindings=tuple(bindings))


def _with_script_step(skills: Any) -> Any:
    """The SDK recognizes the script tool by its identity, to check that its skill was selected in time."""
    if skills is None or skills.script_tool is None:
        return skills
    script_tool = tools.adapt(skills.script_tool)
    own = tuple(script_tool if it is skills.script_tool else it for it in skills.tools)
    return dataclasses.replace(skills, tools=own, script_tool=script_tool)


async def _repeat_reads(own: tuple[Any, ...], context: Any) -> None:
    """In a chat turn that is continued, select the skills that its earlier runs have read."""
    if (run := current_run.get()) is None:
        return
    for reader in (tool for tool in own if tool.name == READER):
        for call in run.skill_reads:
            arguments = call["arguments"]
            call_context = ToolContext(
                context.context, tool_name=READER, tool_call_id=call["call_id"], tool_arguments=arguments
            )
            await reader.on_invoke_tool(call_context, arguments)
