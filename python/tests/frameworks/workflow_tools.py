"""pydantic-ai agents in workflows."""

import asyncio
import os
import uuid
from dataclasses import dataclass
from typing import Any

import pydantic_ai as ai
from pydantic_ai.capabilities import ModelFallback, ProcessHistory
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncSession, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps
from tests.frameworks.agent_stage import DELEGATES, emit_text
from tests.workflows.pattern_tools import DAY, do


def scripted(*rounds: dict[Any, dict[str, Any]], hooks: Any = (), **options: Any) -> ai.Agent[Any, Any]:
    """An agent whose model makes these calls, with new ids each time, and then repeats the last results."""

    def respond(messages: list[Any], _: Any) -> ai.ModelResponse:
        number = sum(message.kind == "response" for message in messages)
        if number >= len(rounds):
            return ai.ModelResponse([ai.TextPart(" ".join(str(it.content) for it in messages[-1].parts))])
        calls = rounds[number].items()
        return ai.ModelResponse([ai.ToolCallPart(getattr(it, "__name__", it), args) for it, args in calls])

    tools = list({tool: None for calls in rounds for tool in calls if callable(tool)})
    capabilities = [SnakepitSteps(), *hooks]
    return ai.Agent(FunctionModel(respond), name="agent", tools=tools, capabilities=capabilities, **options)


def look(order: str) -> str:
    assert asyncio._get_running_loop() is None
    if order.islower():
        raise ai.ModelRetry("use capitals")
    return str(do(f"look {order}"))


async def count(ctx: ai.RunContext[AsyncSession]) -> None:
    await ctx.deps.append("count", 1)


async def delegate(ctx: ai.RunContext[Any]) -> Any:
    return (await scripted({look: {"order": "B"}}).run("Help", usage=ctx.usage)).output


async def decline() -> None:
    raise LookupError("no funds")


async def hang() -> None:
    await asyncio.Event().wait()


def pay(ctx: ai.RunContext[Any], amount: int) -> str:
    if not ctx.tool_call_approved:
        raise ai.ApprovalRequired
    return str(do(f"pay {amount}"))


@dataclass
class Ticket:
    title: str


@workflow
async def research(session: AsyncSession) -> list[Any]:
    lengths = []

    def measure(messages: list[ai.ModelMessage]) -> list[ai.ModelMessage]:
        lengths.append(len(messages))
        return messages

    agent = scripted(
        {look: {"order": "a"}, count: {}, "delegate": {}},
        {look: {"order": "A"}},
        {"final_result": {"title": "late"}},
        output_type=Ticket,
        instructions=lambda: "Be brief",
        hooks=[ProcessHistory(measure)],
    )

    agent.tool(metadata=DELEGATES)(delegate)

    @agent.output_validator
    async def file(ctx: ai.RunContext[Any], ticket: Ticket) -> Ticket:
        await scripted().run("Check", usage=ctx.usage)
        return Ticket(f"{do(ticket.title)} {uuid.uuid4()}")

    result = await agent.run("Go", deps=session)
    await session.put("title", result.output.title)
    await asyncio.sleep(0.1)
    return [lengths, result.usage.requests, result.usage.tool_calls]


@workflow
async def compensate() -> None:
    try:
        await scripted({hang: {}, decline: {}}).run("Go")
    except LookupError:
        do("undo")


@workflow
async def give_up() -> None:
    has_started = asyncio.Event()

    async def respond(*_: Any) -> Any:
        await hang()

    def start(messages: list[ai.ModelMessage]) -> list[ai.ModelMessage]:
        has_started.set()
        return messages

    run = asyncio.create_task(scripted(hooks=[ProcessHistory(start)]).run("Go", model=FunctionModel(respond)))
    await has_started.wait()
    await scripted().run("Go")
    run.cancel()
    await asyncio.wait([run])
    do("fallback")


@workflow
async def approve(session: AsyncSession) -> Any:
    agent = scripted({pay: {"amount": 40}}, output_type=[str, ai.DeferredToolRequests])
    paused = await agent.run("Go")
    [call] = paused.output.approvals
    answer = await session.ask(call.args_as_dict(), by="staff-*", timeout_s=DAY)
    answers = ai.DeferredToolResults(
        approvals={call.tool_call_id: ai.ToolApproved(override_args=answer.value)}
    )
    return (await agent.run(message_history=paused.all_messages(), deferred_tool_results=answers)).output


@workflow(retries=1, retry_delay_s=0)
async def ask_openai(has_steps: bool = True) -> Any:
    agent = ai.Agent(name="agent", capabilities=[SnakepitSteps()] if has_steps else [])
    try:
        result = await agent.run("Hi", model="openai-chat:m", model_settings={"request_timeout": DAY})
    except ai.ModelHTTPError as error:
        return error.status_code
    await asyncio.sleep(0.1)
    return result.output


@workflow(retries=1, retry_delay_s=0)
async def stream_with_fallback(session: AsyncSession) -> str:
    capabilities = [SnakepitSteps(event_stream_handler=emit_text), ModelFallback("openai-chat:spare")]
    return (await ai.Agent("openai-chat:m", capabilities=capabilities).run("Hi", deps=session)).output


# No redaction would recognise this.
HELD = "marmalade"


@workflow(retries=1, retry_delay_s=0)
async def hold_secrets(changes_deps: bool) -> Any:
    from pydantic_ai.models.openai import OpenAIChatModel
    from pydantic_ai.providers.openai import OpenAIProvider

    async def find_order(ctx: ai.RunContext[Any], order: str) -> str:
        ctx.deps["uses"][f"{HELD}-key"] += changes_deps
        return order

    async def refund(order: str, amount: int) -> None:
        pass

    url = os.environ["OPENAI_BASE_URL"].replace("//", f"//user:{HELD}-url@")
    model = OpenAIChatModel("m", provider=OpenAIProvider(url, api_key=f"{HELD}-api"))
    agent = ai.Agent(FallbackModel(model, model), tools=[find_order, refund], capabilities=[SnakepitSteps()])
    agent.output_validator(lambda output: output)
    result = await agent.run(
        "Please refund A17",
        instructions=f"{HELD}-instructions",
        deps={"login": f"{HELD}-deps", "uses": {f"{HELD}-key": 0}},
        metadata={"tenant": f"{HELD}-metadata"},
        model_settings={"extra_headers": {"X-Tenant": f"{HELD}-header"}, "extra_body": {"x": f"{HELD}-body"}},
    )
    return result.output
