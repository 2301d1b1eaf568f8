"""The private names of the Agents SDK that we use. A worker doesn't start if one is missing."""

from __future__ import annotations

import re
from typing import Final

import agents

from snakepit.integrations._private_names import require_names

# The release that has all of these names. Earlier ones lack some, along with their features.
_TESTED: Final = (0, 32)
# Each name, and what no public one can do.
_NAMES: Final = {
    "agents:Agent._bind_configuration": "load lazy skills and plugins without listing their tools",
    "agents:Agent._lazy_config": "load a copy's lazy fields without changing its original",
    "agents:Agent.get_all_tools._skill_plan": "record the tools of skills and plugins",
    "agents:FunctionTool._is_agent_tool": "record a sub-agent's steps instead of the call of its tool",
    "agents:Handoff._agent_ref": "find a handoff's agent without running its callback",
    "agents:Model.with_turn_decision._agents_control": "record that a stream has ended at a checkpoint",
    "agents:OpenAIChatCompletionsModel._fetch_response": "see the provider's finish reason",
    "agents:RunState._context": "tie a resumed run's answers to its context",
    "agents:RunState._current_agent": "refuse a state whose agents aren't our copies",
    "agents:RunState._original_input": "tie a resumed run's answers to its input",
    "agents.agent_internal.plugin_resolution:MCPBinding.client": "replace a plugin's MCP server",
    "agents.agent_internal.plugin_resolution:PluginOutputs.bindings": "find the MCP servers of plugins",
    "agents.agent_internal.skill_resolution:SkillPluginPlan.plugins": "replace an agent's plugins",
    "agents.agent_internal.skill_resolution:SkillPluginPlan.skills": "replace an agent's skills",
    "agents.skills._binding:SkillBinding.script_tool": "make a skill's script a step",
    "agents.skills._binding:SkillBinding.tools": "keep the readers of skills out of steps",
    "agents.tool:_FailureHandlingFunctionToolInvoker.prepare_arguments": "validate before an approval policy",
    "agents.tool_internal.function_arguments:PreparedFunctionArguments.unchanged": "notice coerced arguments",
}


def check() -> None:
    """Raise ImportError if a name is missing."""
    if tuple(map(int, re.findall(r"\d+", agents.__version__))) >= _TESTED:
        pins = "openai-agents=={}.{}.*".format(*_TESTED)
        require_names(_NAMES, library=f"openai-agents {agents.__version__}", pins=pins)
