"""A stop ends the agent runs that began before the workflow noticed it."""

import asyncio

import pydantic_ai as ai
import pytest

from snakepit import AsyncSession, current_job, step, workflow
from tests.frameworks.agent_stage import DELEGATES, World, refusal, send

DAY = 86400


@pytest.fixture
def world():
    return World()


def run_until_stopped(world, function):
    """The events of a workflow that a stop ends, and whose cleanup runs another agent."""
    cleaner = world.agent("cleaner", send("apology"))

    @workflow(retries=3)
    async def run(session: AsyncSession) -> None:
        try:
            await function(session)
        except asyncio.CancelledError:
            await cleaner.run("Clean up")
            await asyncio.sleep(1)
            raise

    with world.stage(run) as stage:
        assert stage.ended(stage.submit("run")) == "cancelled"
    assert world.events[-3:] == ["cleaner 0", "send apology", "cleaner 1"]
    return world.events[:-3]


def test_a_request_is_interrupted(world):
    world.hooks["lead 1"] = world.stop_and_hang
    agent = world.agent("lead", send("ann"), send("bob"))
    assert run_until_stopped(world, lambda _: agent.run("Go")) == ["lead 0", "send ann", "lead 1"]


def test_the_tools_of_a_finished_request_do_not_begin(world):
    world.hooks["lead 0"] = world.stop
    agent = world.agent("lead", send("ann", "bob"))
    assert run_until_stopped(world, lambda _: agent.run("Go")) == ["lead 0"]


def test_a_running_tool_finishes_with_its_retries(world):
    def stop_and_fail():
        del world.hooks["send ann"]
        world.stop()
        raise ConnectionError

    world.hooks["send ann"] = stop_and_fail
    agent = world.agent("lead", send("ann"), send("bob"))
    assert run_until_stopped(world, lambda _: agent.run("Go")) == ["lead 0", "send ann", "send ann"]


def test_a_tool_that_notices_the_stop_does_not_make_the_rest_cleanup(world):
    def notice():
        world.stop()
        assert current_job().stopped

    world.hooks["send ann"] = notice
    agent = world.agent("lead", send("ann"), send("bob"))
    assert run_until_stopped(world, lambda _: agent.run("Go")) == ["lead 0", "send ann"]


@pytest.mark.parametrize("error", [refusal(503), refusal(429, DAY)])
def test_a_failing_provider_is_not_asked_again(world, error):
    agent = world.agent("lead")
    world.fail("lead 0", error)

    @workflow(retries=3, retry_delay_s=DAY)
    async def run() -> None:
        await agent.run("Go")

    with world.stage(run) as stage:
        job = stage.suspended(stage.submit("run"))
        job.stop()
        assert stage.ended(job) == "cancelled"
    assert world.events == ["lead 0"]


def test_a_sub_agent_is_interrupted_while_a_sibling_tool_finishes(world):
    is_interrupted = asyncio.Event()
    lead = world.agent("lead", [*send("ann"), ("delegate", {})])
    clerk = world.agent("clerk", send("bob"))

    async def stop_and_hang():
        try:
            await world.stop_and_hang()
        finally:
            is_interrupted.set()

    async def finish_later():
        await is_interrupted.wait()
        world.events.append("sent")

    @lead.tool_plain(metadata=DELEGATES)
    async def delegate() -> str:
        return (await clerk.run("Help")).output

    world.hooks |= {"clerk 0": stop_and_hang, "send ann": finish_later}
    assert run_until_stopped(world, lambda _: lead.run("Go")) == ["lead 0", "send ann", "clerk 0", "sent"]


@pytest.mark.parametrize("waits_in", ["request", "question"])
@pytest.mark.parametrize("arrangement", ["background", "group", "gather"])
def test_a_run_in_another_task_is_cancelled_once(world, arrangement, waits_in):
    agent = world.agent("lead", [("confirm", {})], send("ann"))
    if waits_in == "request":
        world.hooks["lead 0"] = world.stop_and_hang

    @step
    async def happen(event: str) -> None:
        await world.happen(event)

    @agent.tool(metadata=DELEGATES)
    async def confirm(ctx: ai.RunContext[AsyncSession]) -> None:
        await happen("asking")
        await ctx.deps.ask("Sure?", by="*", timeout_s=DAY)

    async def run_agent(session):
        try:
            await agent.run("Go", deps=session)
        except asyncio.CancelledError:
            await happen("cancelled")
            await happen("cleaned")
            raise

    async def function(session):
        if arrangement == "gather":
            await asyncio.gather(run_agent(session), return_exceptions=True)
        elif arrangement == "group":
            async with asyncio.TaskGroup() as group:
                group.create_task(run_agent(session))
        else:
            task = asyncio.create_task(run_agent(session))
            try:
                await asyncio.sleep(DAY)
            finally:
                await asyncio.wait([task])

    world.hooks["asking"] = world.stop
    assert run_until_stopped(world, function)[-2:] == ["cancelled", "cleaned"]
    assert "lead 1" not in world.events


@pytest.mark.parametrize("is_main", [False, True])
def test_another_task_cannot_put_the_end_off_with_more_steps(world, is_main):
    agent = world.agent("lead", send("ann"))
    world.hooks["lead 0"] = world.stop_and_hang

    @step
    async def heartbeat() -> None:
        await asyncio.sleep(0.01)

    async def beat(is_done):
        for _ in range(1000):
            if is_done():
                return
            await heartbeat()
        raise AssertionError("the run hasn't ended")

    async def function(_):
        ended = []
        task = asyncio.create_task(beat(lambda: ended) if is_main else agent.run("Go"))
        try:
            await (agent.run("Go") if is_main else beat(task.done))
        finally:
            ended.append(True)
            await task

    if is_main:
        assert run_until_stopped(world, function) == ["lead 0"]
        return

    @workflow
    async def run() -> None:
        await function(None)

    with world.stage(run) as stage:
        assert stage.ended(stage.submit("run")) == "cancelled"
    assert world.events == ["lead 0"]


def test_a_job_is_suspended_while_a_stop_waits_for_a_tool(world):
    has_failed = asyncio.Event()

    def fail_once():
        del world.hooks["send ann"]
        has_failed.set()
        raise ConnectionError

    async def stop_later():
        await has_failed.wait()
        await world.stop_and_hang()

    world.hooks |= {"send ann": fail_once, "other 0": stop_later}

    @workflow(retries=1, retry_delay_s=DAY)
    async def run() -> None:
        await asyncio.gather(world.agent("lead", send("ann")).run("Go"), world.agent("other").run("Go"))

    with world.stage(run) as stage:
        job = stage.suspended(stage.submit("run"))
        stage.client.run_jobs(advance_s=DAY + 1)
        assert stage.ended(job) == "cancelled"
    assert sorted(world.events) == ["lead 0", "other 0", "send ann", "send ann"]


def test_a_run_after_the_workflow_has_read_the_stop_is_cleanup(world):
    agent = world.agent("lead", send("ann"))
    world.fail("lead 0", refusal(429, 1))

    @step
    async def stop() -> None:
        world.stop()

    @workflow
    async def run() -> str:
        await stop()
        assert current_job().stopped
        return (await agent.run("Go")).output

    with world.stage(run) as stage:
        assert stage.result(stage.submit("run")) == "lead: ann"


def test_iter_still_infers_the_name_that_is_in_the_keys(world):
    @workflow
    async def run() -> str:
        helper = world.agent(None)
        async with helper.iter("Go"):
            return helper.name

    with world.stage(run) as stage:
        assert stage.result(stage.submit("run")) == "helper"
