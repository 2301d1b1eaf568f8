"""pydantic-ai for `test_framework_laws.py`."""

import contextlib
import os
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import anthropic
import openai
import pydantic_ai as ai
from fastmcp.client.transports import StdioTransport
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider

from snakepit import current_job
from snakepit._running import workflow_body
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn, ui_messages
from tests.frameworks.adapter import APPROVERS, DEADLINE_S, BaseAdapter
from tests.frameworks.provider import APIS, KEY
from tests.support.waiting import WAIT_S


@dataclass
class Deps:
    session: Any
    customer: str = ""


async def emit_text(ctx, events):
    async for event in events:
        if isinstance(event, ai.PartStartEvent) and isinstance(event.part, ai.TextPart):
            ctx.deps.session.emit("chat", event.part.content)
        elif isinstance(event, ai.PartDeltaEvent) and isinstance(event.delta, ai.TextPartDelta):
            ctx.deps.session.emit("chat", event.delta.content_delta)


class Adapter(BaseAdapter):
    apis = APIS
    accept_option = "require_stream_end=False"
    exempt = {  # noqa: RUF012
        "law_4 pays workflow": "the job is blocked until the tool is marked; see test_agent_features.py",
        "law_2 question failure": "a turn that fails before any tool commits nothing, not even its question",
        "law_6 caller": "an approval is a chunk of the AI SDK's protocol; see test_agent_chats.py",
    }

    def model(self, name):
        if self.setup.api == "anthropic":
            client = anthropic.AsyncAnthropic(base_url=self.setup.url, api_key=KEY, max_retries=0)
            return AnthropicModel(name, provider=AnthropicProvider(anthropic_client=client))
        client = openai.AsyncOpenAI(base_url=f"{self.setup.url}/v1", api_key=KEY, max_retries=0)
        kind = OpenAIChatModel if self.setup.api == "chat" else OpenAIResponsesModel
        return kind(name, provider=OpenAIProvider(openai_client=client))

    def agent(self, **options):
        setup = self.setup
        agent = ai.Agent(
            self.model("lead"),
            name="lead",
            instructions=lambda ctx: f"Help {ctx.deps.customer}",
            tools=[ai.Tool(it, requires_approval=setup.needs_approval) for it in setup.tools],
            toolsets=[self.server()] if setup.mcp else [],
            output_type=[str, ai.DeferredToolRequests],
            capabilities=[SnakepitSteps(require_stream_end=not setup.accepts_cut, **options)],
        )
        if setup.helper_tools is not None:
            helper = ai.Agent(self.model("helper"), name="helper", tools=setup.helper_tools)

            @agent.tool
            async def delegate(ctx: ai.RunContext[Deps], input: str) -> str:  # noqa: A002
                if setup.before_helper:
                    setup.before_helper()
                return (await helper.run(input, usage=ctx.usage)).output

        return agent

    def server(self):
        command, *arguments = self.setup.mcp
        env = {"FASTMCP_CHECK_FOR_UPDATES": "off"}
        transport = StdioTransport(command, arguments, env, keep_alive=False, log_file=Path(os.devnull))
        return MCPToolset(transport, init_timeout=WAIT_S)

    async def turn(self, session, text, _interrupt_id=None):
        message_id = uuid.uuid5(uuid.NAMESPACE_OID, current_job().id).hex
        request = {
            "messages": [{"id": message_id, "role": "user", "parts": [{"type": "text", "text": text}]}]
        }
        async with contextlib.aclosing(
            chat_turn(self.agent(), session, request, deps=Deps(session))
        ) as chunks:
            async for chunk in chunks:
                if chunk["type"] == "text-delta":
                    yield chunk["delta"]

    async def stored(self, session):
        return await ui_messages(session)

    async def run(self, session, text, *, customer="", history="", ignore=()):
        agent = self.agent(ignore=ignore, event_stream_handler=emit_text if workflow_body.get() else None)
        earlier = [ai.ModelRequest.user_text_prompt(history), ai.ModelResponse([ai.TextPart("Noted")])]
        deps = Deps(session, customer)
        result = await agent.run(text, deps=deps, message_history=earlier if history else None)
        while isinstance(result.output, ai.DeferredToolRequests):
            answers = ai.DeferredToolResults()
            for call in result.output.approvals:
                answer = await session.ask(
                    call.args_as_dict(), by=APPROVERS, timeout_s=DEADLINE_S, default=False
                )
                answers.approvals[call.tool_call_id] = bool(answer)
            result = await agent.run(
                deps=deps, message_history=result.all_messages(), deferred_tool_results=answers
            )
        return {"text": result.output, "tokens": result.usage.total_tokens}
