"""An agent's own error handling gets its turn before its job waits."""

import asyncio
import copy
import warnings

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import Hooks, ModelFallback
from pydantic_ai.exceptions import ModelUnavailableError
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncSession, workflow
from snakepit.integrations.pydantic_ai import SnakepitSteps
from tests.frameworks.agent_stage import World, emit_text, refusal

DAY = 86400


@pytest.fixture(params=[None, emit_text])
def world(request):
    world = World()
    world.handler = request.param
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always", RuntimeWarning)
        yield world
    assert not [it.message for it in shown if it.category is RuntimeWarning]


def workflow_of(world, *capabilities):
    agent = world.agent("first", handler=world.handler, capabilities=capabilities)

    @workflow(retries=2)
    async def run(session: AsyncSession) -> str:
        try:
            output = (await agent.run("Go", deps=session)).output.strip()
        except (ModelUnavailableError, ai.FallbackExceptionGroup) as error:
            output = type(error).__name__
        await asyncio.sleep(1)
        return output

    return run


@pytest.mark.parametrize("status", [429, 503, 401])
def test_the_spare_model_answers_at_once(world, status):
    world.fail("first 0", *[refusal(status)] * 9)
    with world.stage(workflow_of(world, ModelFallback(world.model("spare")))) as stage:
        job = stage.submit("run")
        assert world.events == ["first 0", "spare 0"]
        assert stage.result(job) == "spare: Go"
    assert world.events == ["first 0", "spare 0"]


@pytest.mark.parametrize("recovers", ["first", "spare"])
def test_a_day_of_rate_limits_needs_three_steps(world, recovers):
    world.fail("first 0", *[refusal(429, 7200)] * 99)
    world.fail("spare 0", *[refusal(429, 3600)] * 99)
    seen = []
    hooks = Hooks(after_model_request=lambda _ctx, *, request_context, response: seen.append(1) or response)
    with world.stage(workflow_of(world, ModelFallback(world.model("spare")), hooks)) as stage:
        job = stage.submit("run")
        for hour in range(1, 24):
            stage.client.run_jobs(advance_s=3000)
            assert world.events == ["first 0", "spare 0"] * hour
            stage.client.run_jobs(advance_s=601)
        del world.hooks[f"{recovers} 0"]
        stage.client.run_jobs(advance_s=3601)
        assert stage.result(job) == f"{recovers}: Go"
        assert world.journal(job) == ["model"] * 3
        assert len(stage.session.get("chat", [])) == (world.handler is not None)
    assert seen


def test_each_model_gets_the_retries_of_the_workflow(world):
    world.fail("first 0", *[refusal(503)] * 9)
    world.fail("spare 0", *[refusal(503)] * 9)
    with world.stage(workflow_of(world, ModelFallback(world.model("spare")))) as stage:
        job = stage.submit("run")
        stage.client.run_jobs(advance_s=60)
        assert stage.result(job) == "FallbackExceptionGroup"
    assert world.events == ["first 0", "spare 0"] * 3


def test_a_model_with_a_final_error_is_not_asked_again(world):
    world.fail("first 0", refusal(429, 1), refusal(429, 1))
    world.fail("spare 0", refusal(401))
    with world.stage(workflow_of(world, ModelFallback(world.model("spare")))) as stage:
        assert stage.result(stage.submit("run")) == "first: Go"
    assert world.events == ["first 0", "spare 0", "first 0", "first 0"]


def observe(_ctx, *, request_context, error):
    raise error


@pytest.mark.parametrize("capabilities", [[], [Hooks(model_request_error=observe)]])
@pytest.mark.parametrize(
    ("statuses", "output"), [([429] * 3 + [503], "first: Go"), ([503] * 3, "ModelUnavailableError")]
)
def test_without_a_fallback_the_step_retries(world, capabilities, statuses, output):
    world.fail("first 0", *map(refusal, statuses))
    with world.stage(workflow_of(world, *capabilities)) as stage:
        job = stage.submit("run")
        for _ in statuses:
            stage.client.run_jobs(advance_s=60)
        assert stage.result(job) == output
    assert len(world.events) == len(statuses) + (output == "first: Go")


def switch_forever(model):
    def switch(_ctx, *, request_context, error):
        raise ai.RetryModelRequest(model)

    return Hooks(model_request_error=switch)


def ask_again(_ctx, *, request_context, error):
    raise ai.ModelRetry("again")


LIMITED = refusal(429, 1)
CUT_OFF = {"text": "cut", "finish_reason": "length"}
HALF = {"text": "half ", "state": "suspended"}


@pytest.mark.parametrize(
    ("first", "spare", "capability", "output"),
    [
        ([LIMITED, HALF, "ok"], [LIMITED], ModelFallback, "half ok"),
        ([HALF, LIMITED, "ok"], [], ModelFallback, "half ok"),
        ([LIMITED, CUT_OFF], [LIMITED, "ok"], ModelFallback, "ok"),
        ([LIMITED, "ok"], [CUT_OFF], ModelFallback, "ok"),
        ([LIMITED, "ok"], [ai.UserError("unsupported")], ModelFallback, "ok"),
        ([LIMITED, "ok"], [LIMITED] * 99, switch_forever, "ok"),
        ([refusal(503), "ok"], [], lambda _: Hooks(model_request_error=ask_again), "ok"),
    ],
)
def test_waiting_combines_with_continuations_rejections_and_hooks(first, spare, capability, output):
    def model(script):
        remaining = list(script)

        async def respond(*_):
            answer = remaining.pop(0)
            if isinstance(answer, Exception):
                raise copy.copy(answer)
            fields = {"text": answer} if isinstance(answer, str) else dict(answer)
            return ai.ModelResponse([ai.TextPart(fields.pop("text"))], **fields)

        # Like one model with two API keys.
        return FunctionModel(respond, model_name="same")

    agent = ai.Agent(model(first), name="agent", capabilities=[SnakepitSteps(), capability(model(spare))])

    @workflow
    async def run() -> str:
        return (await agent.run("Go")).output

    with World().stage(run) as stage:
        assert stage.result(stage.submit("run")) == output
