"""Features from pydantic-ai's guides behave in a workflow as in a `@durable` job, or say why they can't."""

import asyncio
import contextlib
import re
import traceback
import warnings
from dataclasses import dataclass, field

import pydantic_ai as ai
import pytest
from pydantic_ai import capabilities
from pydantic_ai.models.fallback import FallbackModel

from snakepit import AsyncSession, durable, errors, workflow
from snakepit.integrations._pydantic_ai import runs
from tests.frameworks.agent_stage import DELEGATES, World, refusal, send

FEATURES = []


def feature(function=None, *, advice=None):
    """`advice` is what the first unit test of a workflow must say, if that behaves differently."""
    if function is None:
        return lambda function: feature(function, advice=advice)
    FEATURES.append(pytest.param(function, advice, id=function.__name__))
    return function


@dataclass
class Invoice:
    total: int
    notes: list[str] = field(default_factory=list)


@feature
async def parallel_tools(world):
    return await world.agent("lead", send("ann", "bob")).run("Go")


@feature
async def sync_tool_with_retries(world):
    def find(ctx: ai.RunContext, name: str) -> str:
        if not ctx.retry:
            raise ai.ModelRetry("again")
        return name

    return await world.agent("lead", *[[("find", {"name": "x"})]] * 2, tools=[find]).run("Go")


@feature
async def invalid_and_unknown_calls(world):
    return await world.agent("lead", [("send", {})], [("missing", {})]).run("Go")


@feature
async def rich_tool_result(world):
    def scan() -> ai.ToolReturn:
        return ai.ToolReturn(Invoice(3), content=["Look"], metadata={"page": 1})

    return await world.agent("lead", [("scan", {})], "Seen", tools=[scan]).run("Go")


@feature
async def tool_timeout(world):
    async def slow() -> None:
        await asyncio.Event().wait()

    return await world.agent("lead", [("slow", {})], tools=[ai.Tool(slow, timeout=0.01)]).run("Go")


@feature
async def structured_output_with_a_validator(world):
    answers = [[("final_result", {"total": it})] for it in (-1, 4)]
    agent = world.agent("lead", *answers, output_type=Invoice)

    @agent.output_validator
    def check(invoice: Invoice) -> Invoice:
        if invoice.total < 0:
            raise ai.ModelRetry("negative")
        return invoice

    return await agent.run("Go")


@feature
async def dynamic_instructions_and_history(world):
    agent = world.agent("lead", send("ann"), capabilities=[capabilities.ProcessHistory(lambda it: it[-3:])])
    agent.instructions(lambda ctx: f"Help {ctx.deps}")
    first = await agent.run("Go", deps="ann")
    return await agent.run("More", deps="bob", message_history=first.all_messages())


@feature
async def composed_toolsets(world):
    toolset = (
        ai.FunctionToolset([ai.Tool(lambda: "ok", name="ping")]).prefixed("net").filtered(lambda *_: True)
    )
    return await world.agent("lead", [("net_ping", {})], toolsets=[lambda _: toolset]).run("Go")


@feature
async def approval(world):
    toolset = ai.FunctionToolset([ai.Tool(lambda: "ok", name="ping")]).approval_required()
    agent = world.agent(
        "lead", [("ping", {})], toolsets=[toolset], output_type=[str, ai.DeferredToolRequests]
    )
    paused = await agent.run("Go")
    answers = paused.output.build_results(approve_all=True)
    return await agent.run(message_history=paused.all_messages(), deferred_tool_results=answers)


@feature
async def usage_limit(world):
    with ai.capture_run_messages() as messages, pytest.raises(ai.UsageLimitExceeded):
        await world.agent("lead", send("ann"), send("bob")).run(
            "Go", usage_limits=ai.UsageLimits(request_limit=1)
        )
    return len(messages)


@feature
async def iteration(world):
    async with world.agent("lead", send("ann")).iter("Go") as run:
        return [type(node).__name__ async for node in run]


@feature(advice="max_concurrency.*ConcurrencyLimitedModel")
async def limited_agent(world):
    return await world.agent("lead", max_concurrency=1).run("Go")


@feature
async def limited_model(world):
    agent, model = world.agent("lead"), ai.ConcurrencyLimitedModel(world.model("lead"), 1)
    return [it.output for it in await asyncio.gather(*(agent.run(it, model=model) for it in "AB"))]


@feature
async def fallback_model(world):
    model = FallbackModel(world.model("first"), world.model("spare"))
    return await world.agent("lead").run("Go", model=model)


@feature
async def model_fallback(world):
    return await world.agent("first", capabilities=[capabilities.ModelFallback(world.model("spare"))]).run(
        "Go"
    )


@feature
async def fallback_in_a_hook(world):
    def switch(_ctx, *, request_context, error):
        raise ai.RetryModelRequest(world.model("spare"))

    return await world.agent("first", capabilities=[capabilities.Hooks(model_request_error=switch)]).run("Go")


@feature
async def retry_on_model_errors(world):
    return await world.agent("first", capabilities=[capabilities.RetryOnModelErrors(initial_delay=0.01)]).run(
        "Go"
    )


async def delegation_with(world, metadata):
    lead = world.agent("lead", [("delegate", {})])

    @lead.tool(metadata=metadata)
    async def delegate(ctx: ai.RunContext) -> str:
        return (await world.agent("clerk", send("ann"), send("bob")).run("Help", usage=ctx.usage)).output

    return await lead.run("Go")


@feature
async def marked_delegation(world):
    return await delegation_with(world, DELEGATES)


@feature(advice="(?s)tool delegate runs a sub-agent that has tools.*snakepit_delegates")
async def unmarked_delegation(world):
    return await delegation_with(world, None)


@feature
async def unmarked_sub_agent_without_tools(world):
    async def delegate() -> str:
        return (await ai.Agent(world.model("clerk")).run("Help")).output

    return await world.agent("lead", [("delegate", {})], tools=[delegate]).run("Go")


@feature
async def sub_agent_without_steps(world):
    async def delegate() -> str:
        return (await ai.Agent(world.model("clerk")).run("Help")).output

    return await world.agent("lead", [("delegate", {})], tools=[ai.Tool(delegate, metadata=DELEGATES)]).run(
        "Go"
    )


@feature(advice="(?s)output runs a sub-agent that has tools.*run it from the workflow")
async def hand_off_in_an_output_function(world):
    async def route() -> str:
        return (await world.agent("clerk").run("Help")).output

    return await world.agent("lead", [("final_result", {})], output_type=route).run("Go")


@feature(advice="SnakepitSteps.event_stream_handler")
async def streaming(world):
    async with world.agent("lead").run_stream("Go") as result:
        return await result.get_output()


@feature(advice="(?s)deps changed.*keep it in the session")
async def state_in_deps(world):
    def note(ctx: ai.RunContext[Invoice]) -> None:
        ctx.deps.notes.append("seen")

    return await world.agent("lead", [("note", {})], tools=[note]).run("Go", deps=Invoice(0))


@feature(advice="(?s)enqueue.*step")
async def enqueued_message(world):
    def note(ctx: ai.RunContext) -> None:
        ctx.enqueue("Be brief")

    return await world.agent("lead", [("note", {})], tools=[note]).run("Go")


def outcome(tool, function):
    """The result of a job, its effects, and what its unit test reports."""
    world = World()
    world.fail("first 0", refusal(429))
    world.fail("clerk 2", refusal(429, 400))

    @durable
    async def as_job() -> str:
        return await run()

    @workflow
    async def as_workflow() -> str:
        return await run()

    async def run():
        result = await function(world)
        if not isinstance(result, ai.AgentRunResult):
            return repr(result)
        parts = [
            (part.part_kind, getattr(part, "content", None))
            for it in result.all_messages()
            for part in it.parts
        ]
        return repr([result.output, parts, result.usage.requests, result.usage.tool_calls])

    with warnings.catch_warnings(record=True) as shown, world.stage(as_job, as_workflow) as stage:
        warnings.simplefilter("always", RuntimeWarning)
        try:
            job = stage.submit(tool)
            stage.client.run_jobs(advance_s=401)
            result, report = stage.result(job), ""
        except (errors.Refused, errors.ToolError) as error:
            result, report = None, "".join(traceback.format_exception_only(error))
    report += " ".join(str(it.message) for it in shown if it.category is RuntimeWarning)
    return result, sorted(world.events), report


@pytest.mark.parametrize(("function", "advice"), FEATURES)
def test_a_workflow_matches_a_durable_job(function, advice):
    expected, found = outcome("as_job", function), outcome("as_workflow", function)
    assert expected[0] is not None, expected[2]
    if advice is None:
        assert found == expected
    else:
        assert re.search(advice, found[2])


def test_a_sub_agent_with_tools_blocks_a_workflow_until_its_tool_is_marked():
    world, metadata = World(), {}
    world.hooks["send eve"] = lambda: asyncio.sleep(0.05)
    world.fail("clerk 1", refusal(429))

    async def delegate(ctx: ai.RunContext[AsyncSession]) -> None:
        await ctx.deps.append("notes", "delegated")
        with contextlib.suppress(Exception):
            await world.agent("clerk", send("ann", "bob")).run("Help")

    @workflow
    async def run(session: AsyncSession) -> None:
        tools = [ai.Tool(delegate, metadata=metadata)]
        await world.agent("lead", [("delegate", {}), *send("eve")], tools=tools).run("Go", deps=session)

    with world.stage(run) as stage:
        job = stage.session.job("order")
        with pytest.raises(errors.Refused, match="snakepit_delegates"):
            stage.session.submit("run", job_name="order")
        with pytest.raises(errors.Refused, match="snakepit_delegates"):
            job.retry().result()
        assert world.events == ["lead 0", "send eve"]
        metadata.update(DELEGATES)
        stage.result(job.retry())
        assert stage.session["notes"] == ["delegated"]
    assert sorted(world.events[2:]) == ["clerk 0", "clerk 1", "clerk 1", "lead 1", "send ann", "send bob"]


def test_a_tool_that_an_earlier_release_has_begun_finishes_as_a_step(monkeypatch):
    world = World()
    world.fail("clerk 0", refusal(429, 400))

    @workflow
    async def run() -> None:
        await delegation_with(world, None)

    with world.stage(run) as stage:
        with monkeypatch.context() as earlier:
            earlier.setattr(runs, "_FOLLOWS_SUB_AGENTS", "absent")
            earlier.setattr(runs, "follows_sub_agents", lambda: False)
            job = stage.suspended(stage.submit("run"))
        stage.client.run_jobs(advance_s=401)
        stage.result(job)
        assert world.journal(job) == ["model", "tool delegate", "model"]
