"""The OpenAI Agents SDK in the common suite."""

import contextlib
from dataclasses import dataclass

import agents
import openai
from agents.mcp import MCPServerStdio

from snakepit._running import workflow_body
from snakepit.integrations.openai_agents import SnakepitRunner, SnakepitSession, stream_turn
from tests.frameworks.adapter import APPROVERS, DEADLINE_S, BaseAdapter
from tests.frameworks.provider import KEY

MODELS = {"responses": agents.OpenAIResponsesModel, "chat": agents.OpenAIChatCompletionsModel}


@dataclass
class Context:
    customer: str


def agent_of(url, name, tools=(), api="responses", **options):
    client = openai.AsyncOpenAI(base_url=f"{url}/v1", api_key=KEY, max_retries=0)
    return agents.Agent(name, model=MODELS[api](name, client), tools=list(tools), **options)


class Adapter(BaseAdapter):
    apis = tuple(MODELS)
    accept_option = "require_stream_end"
    deps_name = "context"
    raises_at_limit = ("responses",)

    def __init__(self, setup):
        super().__init__(setup)
        tools = [agents.function_tool(it, needs_approval=setup.needs_approval) for it in setup.tools]
        if setup.helper_tools is not None:
            helper = agent_of(setup.url, "helper", map(agents.function_tool, setup.helper_tools), setup.api)

            @agents.function_tool
            async def delegate(input: str) -> str:  # noqa: A002
                setup.before_helper()
                return (await agents.Runner.run(helper, input)).final_output

            tools.append(delegate if setup.before_helper else helper.as_tool("delegate", "Delegate a task."))
        self.agent = agent_of(
            setup.url, "lead", tools, setup.api, instructions=lambda run, _: f"Serve {run.context}."
        )
        if setup.mcp:
            parameters = {
                "command": setup.mcp[0],
                "args": setup.mcp[1:],
                "env": {"FASTMCP_CHECK_FOR_UPDATES": "off"},
            }
            self.agent.mcp_servers = [MCPServerStdio(parameters, client_session_timeout_seconds=None)]

    def turn(self, session, text, interrupt_id=None):
        options = {"interrupt_id": interrupt_id, "require_stream_end": not self.setup.accepts_cut}
        return stream_turn(self.agent, SnakepitSession(session.id), text, **options)

    async def stored(self, session):
        return await SnakepitSession(session.id).get_items()

    async def run(self, session, text, *, customer="", history="", ignore=()):
        options = {"ignore": ignore, "require_stream_end": not self.setup.accepts_cut}
        async with contextlib.AsyncExitStack() as stack:
            if workflow_body.get() is None:
                for server in self.agent.mcp_servers:
                    await stack.enter_async_context(server)
            else:
                options |= {
                    "by": APPROVERS,
                    "timeout_s": DEADLINE_S,
                    "on_text": lambda it: session.emit("chat", it),
                }
            items = [{"role": "user", "content": it} for it in (history, text) if it]
            result = await SnakepitRunner(**options).run(self.agent, items, context=Context(customer))
        return {"text": result.final_output, "tokens": result.context_wrapper.usage.total_tokens}
