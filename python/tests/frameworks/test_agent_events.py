"""The `event_stream_handler` of `SnakepitSteps` gets each event once, in workflows and in other jobs."""

import asyncio
from dataclasses import dataclass

import pydantic_ai as ai
import pytest

from snakepit import AsyncSession, current_job, durable, workflow
from tests.frameworks.agent_stage import World, emit_text, send


@dataclass(kw_only=True)
class Progress(ai.CustomEvent):
    percent: int


def busy_agent(world, handler, **options):
    """It calls two tools, one of them with bad arguments, and has its first answer rejected."""
    rounds = [[("work", {})], [("send", {})], "Wrong answer", "Right answer"]
    agent = world.agent("lead", *rounds, handler=handler, **options)

    @agent.tool
    async def work(ctx: ai.RunContext) -> str:
        await ctx.emit(Progress(percent=50))
        return "done"

    @agent.output_validator
    def check(output: str) -> str:
        if "Wrong" in output:
            raise ai.ModelRetry("try again")
        return output

    return agent


def recorder(seen):
    async def handler(_ctx, events):
        seen.extend([event.event_kind async for event in events])

    return handler


@pytest.mark.parametrize("decorator", [workflow, durable])
def test_it_gets_what_it_would_get_from_pydantic_ai_and_nothing_in_a_replay(decorator):
    expected, outside, seen = [], [], []
    asyncio.run(busy_agent(World(), None).run("Go", event_stream_handler=recorder(expected)))
    asyncio.run(busy_agent(World(), recorder(outside)).run("Go"))
    assert {"part_delta", "function_tool_result", "custom", "model_response_rejected"} <= set(expected)
    world = World()
    agent = busy_agent(world, recorder(seen))

    @decorator(retries=1)
    async def run() -> str:
        result = await agent.run("Go")
        if decorator is workflow:
            await asyncio.sleep(1)
        elif current_job().attempt == 1:
            raise ConnectionError
        return result.output

    with world.stage(run) as stage:
        assert stage.result(stage.submit("run")) == "Right answer "
    assert seen == expected == outside


def test_a_broken_stream_leaves_no_text_and_a_stopped_one_is_interrupted():
    world = World()
    agent = world.agent("lead", "One two three four", handler=emit_text)
    world.fail("word two", ConnectionError())
    world.hooks["word three"] = world.stop_and_hang

    @workflow(retries=1)
    async def run(session: AsyncSession) -> None:
        await agent.run("Go", deps=session)

    with world.stage(run) as stage:
        assert stage.ended(stage.submit("run")) == "cancelled"
        [part] = stage.session["chat"]
    assert (part["step"], part["text"], part["interrupted"]) == ("model", "One two three ", True)


def test_a_handler_can_be_added_while_jobs_are_open():
    world = World()
    agents = [world.agent("lead", send("ann"), "Sent", handler=it) for it in (None, emit_text)]

    @workflow
    async def run(session: AsyncSession) -> None:
        await agents[0].run("Go", deps=session)
        await asyncio.sleep(60)
        await agents[0].run("Again", deps=session)

    with world.stage(run) as stage:
        job = stage.suspended(stage.submit("run"))
        del agents[0]
        stage.client.run_jobs(advance_s=61)
        stage.result(job)
        assert [part["text"] for part in stage.session["chat"]] == ["Sent "]
    assert world.events == ["lead 0", "send ann", "lead 1"] * 2


def test_a_failing_handler_does_not_repeat_a_tool():
    async def handler(_ctx, events):
        async for event in events:
            if isinstance(event, Progress):
                world.events.append("progress")
                raise ConnectionError

    world = World()
    agent = busy_agent(world, handler)

    @workflow(retries=1)
    async def run() -> None:
        await agent.run("Go")

    with world.stage(run) as stage:
        stage.result(stage.submit("run"))
    assert world.events.count("progress") == 1
