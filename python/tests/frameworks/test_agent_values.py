"""An agent's steps store values like any other step, and its model sees what it sees in a plain call."""

import asyncio
import contextlib
import dataclasses
import random
import sys
import zlib
from datetime import timedelta

import pydantic_ai as ai
import pytest
from pydantic import BaseModel, Field, SecretStr, computed_field, create_model
from pydantic_ai.models.function import FunctionModel

from snakepit import RetryLater, _running, current_job, durable, errors, testing, workflow
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai.deps import Tracker
from snakepit.integrations.pydantic_ai import SnakepitSteps
from snakepit.worker._jobs._step_results import StepResults
from tests.frameworks.test_agent_replay import agent_with
from tests.frameworks.test_pydantic_ai import twice
from tests.tools import test_steps

marks = test_steps.marks
pytestmark = pytest.mark.filterwarnings("ignore:a retry of the agent may differ")
in_both_kinds_of_jobs = pytest.mark.parametrize("kind", [durable, workflow], ids=["durable", "workflow"])
HIDDEN = "hunter2-4242"


class Customer(BaseModel):
    name: str = "Ann"
    card: str = Field("", exclude=True)
    _login: str = ""


class Account(Customer):
    key: SecretStr


class Masked(Customer):
    @computed_field
    def last4(self) -> str:
        return self.card[-4:]


class Plan(BaseModel):
    title: str


def customer(kind=Customer, **fields):
    value = kind(card=HIDDEN, **fields)
    value._login = HIDDEN
    return value


def local_model():
    class Local(Customer):
        wait: timedelta = Field(timedelta(hours=1), alias="waitFor")

    return customer(Local)


@pytest.fixture(autouse=True)
def stored(monkeypatch):
    """The bytes of all results of steps, uncompressed. No test may leave a hidden value in them."""
    _running._warned.clear()
    found = []
    encode = StepResults.encode

    def spy(self, value, **options):
        result, delivered = encode(self, value, **options)
        found.extend((result.value.value, rest := result.binary_value))
        with contextlib.suppress(zlib.error):
            while rest:
                found.append((stream := zlib.decompressobj()).decompress(rest))
                rest = stream.unused_data
        return result, delivered

    monkeypatch.setattr(StepResults, "encode", spy)
    yield found
    assert not any(HIDDEN.encode() in data for data in found)


def in_two_attempts(kind, run, between=lambda: None):
    """The results of `run` in the first attempt of a job, and in a replay."""
    results = []

    @workflow
    async def sleep():
        results.append(await run())
        await asyncio.sleep(3600)

    @durable
    async def retry():
        results.append(await run())
        if current_job().attempt == 1:
            raise RetryLater(3600)

    with testing.connect([sleep, retry]) as client:
        submitted = client.submit("sleep" if kind is workflow else "retry")
        client.run_jobs()
        between()
        client.run_jobs(advance_s=7200)
        submitted.result()
    first, *_, last = results
    return first, last


def shown(result):
    """What a provider would get for the result of the tool."""
    part, *others = result.all_messages()[2].parts
    return part.model_response_str(), part.files, part.metadata, [it.content for it in others]


PHOTO = ai.BinaryContent(b"\xff", media_type="image/png", identifier="photo")
RESULTS = {
    "hidden": customer,
    "secret": lambda: customer(Account, key=HIDDEN),
    "computed": lambda: {"found": customer(Masked)},
    "local": local_model,
    "files": lambda: ai.ToolReturn([customer(Masked), PHOTO], content=["See", PHOTO], metadata={"ids": (1,)}),
}


@in_both_kinds_of_jobs
@pytest.mark.parametrize("name", RESULTS)
def test_the_model_sees_a_result_as_in_a_plain_call(kind, name, stored):
    runs = []

    async def find():
        runs.append(name)
        return RESULTS[name]()

    expected = shown(asyncio.run(agent_with(find).run("Go")))
    agent = ai.Agent(FunctionModel(call_find), tools=[find], name="agent", capabilities=[SnakepitSteps()])
    results = in_two_attempts(kind, lambda: agent.run("Go"))
    assert ([*map(shown, results)], len(runs)) == ([expected] * 2, 2)
    assert any(b"Ann" in data for data in stored)


async def call_find(messages, _):
    return ai.ModelResponse([ai.ToolCallPart("find") if len(messages) == 1 else ai.TextPart("Done")])


@pytest.mark.parametrize("is_new", [True, False])
def test_a_large_result_is_stored_in_parts(is_new, marks):
    marks.update({1: is_new, 2: is_new})
    text = random.Random(0).randbytes(ROOM_BYTES).hex()
    pending = [customer(name=text) if is_new else Customer(name=text)]

    async def find():
        return pending.pop()

    agent = ai.Agent(FunctionModel(call_find), tools=[find], capabilities=[SnakepitSteps()])
    for result in in_two_attempts(durable, lambda: agent.run("Go")):
        found = result.all_messages()[2].parts[0].content
        assert type(found) is Customer
        assert found.name == text


def with_output(function):
    model = FunctionModel(lambda *_: ai.ModelResponse([ai.TextPart("Done")]))
    return ai.Agent(model, name="agent", output_type=ai.TextOutput(function), capabilities=[SnakepitSteps()])


@in_both_kinds_of_jobs
def test_no_attempt_reads_the_hidden_field_of_an_output(kind):
    pending = [customer()]

    async def find(_: str):
        return pending.pop()

    for result in in_two_attempts(kind, lambda: with_output(find).run("Go")):
        assert result.output.name == "Ann"
        with pytest.raises(errors.Invalid, match=r"Customer\.card was neither sent nor stored"):
            _ = result.output.card


def test_a_retry_computes_an_output_with_a_secret_again():
    async def log_in(_: str):
        return customer(Account, key=HIDDEN)

    for result in in_two_attempts(durable, lambda: with_output(log_in).run("Go")):
        assert result.output.key.get_secret_value() == HIDDEN


@in_both_kinds_of_jobs
def test_a_new_field_of_the_output_gets_its_default(kind, monkeypatch):
    runs = []

    async def run():
        agent = ai.Agent("test", name="agent", output_type=Plan, capabilities=[SnakepitSteps()])

        @agent.output_validator
        async def check(plan):
            runs.append(plan)
            return plan

        return (await agent.run("Go")).output.model_dump()

    def deploy():
        updated = create_model("Plan", __module__=__name__, title=(str, ...), count=(int, 1))
        monkeypatch.setattr(sys.modules[__name__], "Plan", updated)

    assert (in_two_attempts(kind, run, deploy), len(runs)) == (
        ({"title": "a"}, {"title": "a", "count": 1}),
        1,
    )


@dataclasses.dataclass
class Deps:
    known: Customer = dataclasses.field(default_factory=Customer)
    listed: list = dataclasses.field(default_factory=lambda: [Customer()])
    found: Customer | None = None


def test_excluded_fields_in_deps_are_neither_stored_nor_replaced(caplog):
    async def find(ctx: ai.RunContext[Deps]):
        ctx.deps.found = customer()
        ctx.deps.known.card = ctx.deps.listed[0].card = HIDDEN
        ctx.deps.known.name = "Bob"

    async def run(_):
        await agent_with(find).run("Go", deps=(deps := Deps()))
        return deps

    (_, replayed), _ = twice(run)
    assert (replayed.known.name, replayed.found.name) == ("Bob", "Ann")
    for each in (replayed.known, replayed.found, *replayed.listed):
        with pytest.raises(errors.Invalid, match=r"Customer\.card"):
            _ = each.card
    assert "changed an excluded field in deps" in caplog.text


def test_the_digests_of_deps_say_nothing_about_excluded_fields():
    def digests(card):
        tracker = Tracker(deps := Deps(), "job")
        deps.found, deps.known.card = Customer(card=card), card
        return [(change["before"], change["after"]) for change in tracker.changes()]

    assert digests("1") == digests("2") != []
