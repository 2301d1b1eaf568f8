"""An agent in a workflow has the effects of an uninterrupted run, or the job is blocked."""

import asyncio
import contextlib
import json
import re
import runpy
import subprocess
import threading

import pydantic_ai as ai
import pytest
from pydantic_ai.models.wrapper import WrapperModel

from snakepit import AsyncSession, changed, durable, testing, workflow
from snakepit.errors import Refused, ToolError
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn
from tests.frameworks import workflow_tools
from tests.frameworks.test_pydantic_ai import question
from tests.frameworks.workflow_tools import scripted
from tests.jobs.nodes import running
from tests.manual.agent_world import World
from tests.support.real_nodes import needs_nodes
from tests.workflows import test_patterns
from tests.workflows.pattern_tools import effects
from tests.workflows.test_patterns import Stage

effects_file = test_patterns.effects_file


def tools_hooks_and_output(stage):
    assert stage.result(stage.submit("research")) == [[1, 3, 5], 6, 4]
    assert effects() == ["look B", "look A", "late"]
    assert stage.session["count"] == [1]


def failing_tool(stage):
    stage.result(stage.submit("compensate"))
    assert effects() == ["undo"]


def cancelled_run(stage):
    stage.result(stage.submit("give_up"))
    assert effects() == ["fallback"]


def approval(stage):
    job = stage.submit("approve")
    asked = stage.question(job)
    assert (asked.value, effects()) == ({"amount": 40}, [])
    stage.acting_as("staff-eve").job(job.name).answer(asked.id, {"amount": 30})
    assert [stage.result(job)] == effects() == ["pay 30"]
    return job


SCENARIOS = [tools_hooks_and_output, failing_tool, cancelled_run, approval]


@pytest.mark.parametrize("run", SCENARIOS)
def test_in_memory_with_a_crash_at_every_boundary(run, effects_file, monkeypatch):
    monkeypatch.setattr(test_patterns, "pattern_tools", workflow_tools)
    test_patterns.test_in_memory_with_a_crash_at_every_boundary(run, effects_file, monkeypatch)


@pytest.fixture(scope="module")
def provider():
    with World() as world:
        threading.Thread(target=world.serve_forever, daemon=True).start()
        yield world
        world.shutdown()


@pytest.fixture(scope="module")
def node(effects_file, provider):
    url = f"http://127.0.0.1:{provider.server_port}/v1"
    env = {"EFFECTS": str(effects_file), "OPENAI_BASE_URL": url, "OPENAI_API_KEY": "none"}
    with running(1, workflow_tools, 1, env=env, concurrency="thread", slots=4) as nodes:
        yield nodes


@needs_nodes
@pytest.mark.parametrize("run", SCENARIOS)
def test_on_a_node(run, node, effects_file):
    effects_file.write_text("")
    job = run(Stage(node.client, is_sealed=run is not approval))
    if run is approval:
        steps = json.loads(node.command("job", "show", job.id, "-o", "json"))["steps"]
        payments = [json.loads(it["arguments"])["arguments"] for it in steps if it["name"] == "tool pay"]
        assert payments == [{"amount": 40}, {"amount": 30}]
        assert [it["by"] for it in steps if it["by"]] == ["staff-eve"]


@needs_nodes
@pytest.mark.parametrize(
    ("statuses", "result", "requests"),
    [([429, 500, 429], "Reply", 4), ([500, 500], "500", 2), ([400], "400", 1)],
)
def test_provider_errors_on_a_node(node, provider, statuses, result, requests):
    provider.reset()
    provider.failures["model 1"] = list(statuses)
    stage = Stage(node.client)
    assert str(stage.result(stage.submit("ask_openai"))).startswith(result)
    assert len(provider.prompts) == requests


@needs_nodes
@pytest.mark.parametrize("statuses", [[429], [503, 429, 429]])
def test_a_streamed_fallback_on_a_node(node, provider, statuses):
    provider.reset()
    provider.failures["model 1"] = list(statuses)
    stage = Stage(node.client)
    job = stage.submit("stream_with_fallback")
    assert [stage.result(job)] == [part["text"] for part in stage.session["chat"]]
    assert len(provider.prompts) == len(statuses) + 1
    assert "warning" not in job.status().reason


@needs_nodes
def test_an_agent_without_steps_is_blocked_on_a_node(node, provider):
    provider.reset()
    stage = Stage(node.client)
    job = stage.submit("ask_openai", has_steps=False)
    stage.ended(job)
    assert "SnakepitSteps" in job.status().reason
    assert not provider.prompts


@needs_nodes
@pytest.mark.parametrize(
    ("statuses", "changes_deps", "state"),
    [([500, 500, 500, 429, 429], False, "succeeded"), ([401, 401], False, "failed"), ([], True, "waiting")],
)
def test_what_an_agent_only_holds_stays_out_of_the_log(node, provider, statuses, changes_deps, state):
    provider.reset()
    provider.failures["model 2"] = list(statuses)
    stage = Stage(node.client)
    assert stage.ended(stage.submit("hold_secrets", changes_deps=changes_deps)) == state
    assert not provider.failures["model 2"]
    logged = repr([(event.fields, event.data) for event in node.client.log(session=stage.session.id)])
    assert "Please refund A17" in logged
    assert "provider_url" in logged
    assert ("status_code" in logged) == bool(statuses)
    assert not re.findall(f".{{0,60}}{workflow_tools.HELD}.{{0,20}}", logged)


@pytest.mark.parametrize("error", [None, LookupError, subprocess.SubprocessError])
def test_changed_deps_block_until_they_are_removed(error):
    runs = []
    fields = ["cart"]

    def add(ctx: ai.RunContext[dict]) -> None:
        runs.append("tea")
        ctx.deps["cart"].append("tea")
        if error:
            raise error

    @workflow
    async def shop() -> None:
        with contextlib.suppress(LookupError, subprocess.SubprocessError):
            await scripted({add: {}}).run("Go", deps={name: [] for name in fields})

    with testing.connect([shop]) as client:
        session = client.create_session("s")
        job = session.job("order")
        with pytest.raises(Refused, match="deps changed during the step tool add"):
            session.submit("shop", job_name="order")
        with pytest.raises(Refused, match="deps changed during the step tool add"):
            job.retry().result()
        fields.clear()
        job.retry().result()
    assert runs == ["tea"]


def test_one_release_finishes_the_jobs_of_two_prompts():
    prompts = []
    releases = [lambda: "Help", lambda: "Please help", lambda: "Please help" if changed("polite") else "Help"]

    def note(ctx: ai.RunContext[None]) -> str:
        prompts.append(ctx.prompt)
        return ctx.prompt

    @workflow
    async def support() -> str:
        result = await scripted({note: {}}).run(releases[0]())
        await asyncio.sleep(60)
        return result.output

    with testing.connect([support]) as client:
        jobs = [client.submit("support")]
        while len(releases) > 1:
            del releases[0]
            jobs.append(client.submit("support"))
        client.run_jobs(advance_s=61)
        assert [job.result() for job in jobs] == prompts == ["Help", "Please help", "Please help"]


async def stream(_):
    async with scripted().run_stream("Go") as result:
        await result.get_output()


async def chat(session):
    await anext(chat_turn(scripted(), session, question("q")))


async def deadline(_):
    await scripted().run("Go", timeout=60)


async def run_sync(_):
    scripted().run_sync("Go")


async def enqueue(_):
    def note(ctx: ai.RunContext[None]) -> None:
        ctx.enqueue("Be brief")

    await scripted({note: {}}).run("Go")


async def langgraph(session):
    from snakepit.integrations.langgraph import SnakepitSaver

    await SnakepitSaver().aget_tuple({"configurable": {"thread_id": session.id}})


async def openai_agents(session):
    from snakepit.integrations.openai_agents import SnakepitSession

    await SnakepitSession(session.id).get_items()


@pytest.mark.parametrize(
    ("use", "hint"),
    [
        (stream, "SnakepitSteps.event_stream_handler"),
        (chat, "@durable"),
        (deadline, "asyncio.timeout"),
        (run_sync, "already running"),
        (enqueue, "enqueue"),
        (langgraph, "into a step"),
        (openai_agents, "into a step"),
    ],
)
def test_what_cannot_be_replayed_is_refused(use, hint):
    @workflow
    async def run(session: AsyncSession) -> None:
        await use(session)

    with testing.connect([run]) as client, pytest.raises((Refused, ToolError), match=hint):
        client.create_session("s").submit("run").result()


def test_a_sync_workflow_cannot_run_an_agent():
    @workflow
    def run() -> None:
        # run_sync would leave its own loop open.
        with asyncio.Runner():
            scripted().run_sync("Go")

    with testing.connect([run]) as client, pytest.raises(Refused, match="async def"):
        client.submit("run")


def test_a_missing_private_name_is_found_on_import(monkeypatch):
    monkeypatch.delattr("pydantic_ai.durable_exec._toolset.guard_run_context")
    with pytest.raises(ImportError, match=r"lacks .*guard_run_context.* pin pydantic-ai-slim"):
        runpy.run_path(chat_turn.__code__.co_filename)


def test_a_subclass_cannot_drop_the_steps():
    class Own(SnakepitSteps):
        async def for_run(self, _ctx):
            return self

    @durable
    async def run() -> None:
        await ai.Agent("test", capabilities=[Own()]).run("Go")

    with testing.connect([run]) as client, pytest.raises(ToolError, match="for_run"):
        client.submit("run").result()


def test_counting_tokens_is_a_step():
    counts = []

    class Counting(WrapperModel):
        async def count_tokens(self, *_):
            counts.append(7)
            return ai.RequestUsage(input_tokens=7)

    @workflow
    async def run() -> None:
        limits = ai.UsageLimits(input_tokens_limit=5, count_tokens_before_request=True)
        await scripted().run("Go", model=Counting("test"), usage_limits=limits)

    with testing.connect([run]) as client, pytest.raises(ToolError, match="UsageLimitExceeded"):
        client.submit("run").result()
    assert counts == [7]
