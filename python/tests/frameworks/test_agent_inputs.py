"""A stored answer is replayed only for the run that got it, and a large one survives a lost worker."""

import asyncio
import contextlib
import email
import enum
import functools
import itertools
import random
import sqlite3
import uuid
from argparse import Namespace
from collections import UserDict, namedtuple
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime
from pathlib import Path
from types import MappingProxyType
from typing import Annotated

import attrs
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pydantic_ai as ai
import pytest
from langchain_core.documents import Document
from pydantic import BaseModel, Field, SecretStr
from pydantic_ai.models.wrapper import WrapperModel

from snakepit import AsyncTransaction, RetryLater, current_job, durable, errors, step, testing, workflow
from snakepit.integrations._result_parts import Parts
from snakepit.integrations._run_inputs import RunInputs
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn
from tests.frameworks import input_tools
from tests.frameworks.agent_stage import DELEGATES, World, refusal, send
from tests.frameworks.common import text_of
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.workflows.test_patterns import Stage

Plan = enum.Enum("Plan", "FREE PAID")
Pair = namedtuple("Pair", "name count")


@dataclass
class Deps:
    customer: object = None
    api_key: str = ""
    hidden: str = field(default="", repr=False)


class Account(BaseModel):
    name: str = "ann"
    card: str = Field(default="", exclude=True)


@dataclass
class Login:
    code: Annotated[str, Field(exclude=True)]


@attrs.define
class Card:
    number: str = attrs.field(repr=False)


class Vault:
    def __init__(self, value):
        self.value = value

    def get_secret_value(self):
        return self.value


class Customer:
    def __init__(self, name, cache=None):
        self.name, self._cache = name, cache


class Patient:
    def __init__(self, name):
        self._name = name

    @property
    def name(self):
        return self._name

    @functools.cached_property
    def visits(self):
        return 3


def with_visits(patient):
    assert patient.visits
    return patient


def row(name, password=""):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = sqlite3.Row
        return database.execute("select ? as name, ? as password", (name, password)).fetchone()


Before = make_dataclass("Order", ["id"])
After = make_dataclass("Order", ["id", ("count", int, 1), ("notes", list, field(default_factory=list))])


LIBRARY_RECORDS = [
    lambda name: UserDict(name=name),
    lambda name: Namespace(name=name),
    lambda name: bytearray(name.encode()),
    lambda name: email.message_from_string(f"To: {name}\n\nHello"),
    lambda name: ai.BinaryContent(name.encode(), media_type="application/pdf"),
    lambda name: ai.DocumentUrl(f"https://example.com/{name}.pdf"),
    lambda name: Document(page_content=name),
    lambda name: np.array([name]),
    lambda name: pd.Series({"name": name}),
    lambda name: pd.DataFrame({"name": [name]}),
    lambda name: pl.DataFrame({"name": [name]}),
    lambda name: pa.table({"name": [name]}),
]


def difference(first, second, ignore=()):
    """The parts that block the retry of a job whose deps change from `first` to `second`."""
    stored = []

    def run() -> None:
        inputs = RunInputs(history=[], deps=second if stored else first, ignore=ignore, option="{}")
        if not stored:
            stored.append(inputs.stored)
            raise RetryLater(0)
        inputs.check(stored[0])

    with testing.connect([run]) as client:
        try:
            client.submit("run").result()
        except errors.Refused as error:
            return error.message.partition("differs in ")[2]
    return ""


@pytest.mark.parametrize(
    ("ann", "bob"),
    [
        ("ann", "bob"),
        (None, 0),
        (Plan.FREE, Plan.PAID),
        (date(2027, 1, 1), date(2027, 1, 2)),
        (uuid.UUID(int=1), uuid.UUID(int=2)),
        (Path("ann"), Path("bob")),
        (b"ann", b"bob"),
        (["ann", "bob"], ["bob", "ann"]),
        ({"ann"}, {"bob"}),
        ({"ann@example.com": 1}, {"bob@example.com": 1}),
        ([Pair("ann", 1)], [Pair("bob", 1)]),
        ([Account()], [Account(name="bob")]),
        ([Customer("ann")], [Customer("bob")]),
        ([Patient("ann")], [Patient("bob")]),
        (row("ann"), row("bob")),
        (MappingProxyType({"name": "ann"}), MappingProxyType({"name": "bob"})),
        *((record("ann"), record("bob")) for record in LIBRARY_RECORDS),
    ],
)
def test_plain_data_counts_at_any_depth(ann, bob):
    assert difference(ann, bob) == "deps"
    assert difference(Deps(ann), Deps(bob)) == difference({"customer": ann}, {"customer": bob})
    assert difference(Deps([ann]), Deps([bob])) == "deps.customer"
    assert not difference(Deps(ann), Deps(bob), ignore=["deps.customer"])
    assert not difference(Deps(ann), Deps(bob), ignore=["deps"])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (Deps(api_key="one", hidden="one"), Deps(api_key="two", hidden="two")),
        (SecretStr("one"), SecretStr("two")),
        ({"token": "one"}, {"token": "two"}),
        ("postgres://app:one@db/shop", "postgres://app:two@db/shop"),
        (Account(card="1"), Account(card="2")),
        *((kind("1"), kind("2")) for kind in (Login, Card, Vault)),
        (datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 2, tzinfo=UTC)),
        (Customer("ann", cache=1), Customer("ann", cache=2)),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        (asyncio.Lock(), asyncio.Lock()),
        (Before(7), After(7)),
        ({"pin": 1234, "db_passwd": "one"}, {"pin": 4321, "db_passwd": "two"}),
        (row("ann", "one"), row("ann", "two")),
        (Patient("ann"), with_visits(Patient("ann"))),
        *((record("ann"), record("ann")) for record in LIBRARY_RECORDS),
        tuple(
            pd.DataFrame({"at": [datetime(2027, 1, it, tzinfo=UTC)], "token": [f"t{it}"]}) for it in (1, 2)
        ),
    ],
)
def test_secrets_times_clients_and_new_fields_do_not_count(first, second):
    assert not difference(first, second)
    assert not difference(Deps(first), Deps(second))


def test_stored_digests_stay_valid_and_differ_between_jobs():
    """If they change, an upgrade would block open jobs."""

    def run() -> dict:
        customer = [
            Account(),
            Plan.PAID,
            uuid.UUID(int=1),
            date(2027, 1, 1),
            "redis://app:s3cret@db/0",
            {1: 2.5},
        ]
        inputs = RunInputs(history=[["text", "Hi"]], deps=Deps(customer), ignore=(), option="{}")
        assert inputs._salted("salt") == {
            "salt": "salt",
            "4d813a85": "824160ff40756408",
            "75dea266": "46761e95fcef5e70",
            "169d440b": "d790a0d0cb49b4df",
        }
        return inputs.stored

    with testing.connect([run]) as client:
        first, second = (client.submit("run").result() for _ in range(2))
    assert first.keys() & second.keys() == {"salt"}
    assert not {*first.values()} & {*second.values()}


@pytest.mark.parametrize("tool", ["as_job", "as_workflow"])
def test_a_sub_agent_inherits_the_ignored_parts(tool):
    world = World()
    world.fail("clerk 1", refusal(429, 400))
    request_ids = itertools.count()

    async def delegate() -> None:
        clerk = ai.Agent(
            world.agent("clerk", [("look", {})]).model, tools=[ai.Tool(lambda: None, name="look")]
        )
        await clerk.run("Help", deps={"request_id": next(request_ids)})

    async def run() -> None:
        tools = [ai.Tool(delegate, metadata=DELEGATES)]
        lead = ai.Agent(world.agent("lead", [("delegate", {})]).model, tools=tools)
        await lead.run("Go", capabilities=[SnakepitSteps(ignore=["deps.request_id"])])

    @durable
    async def as_job() -> None:
        await run()

    @workflow
    async def as_workflow() -> None:
        await run()
        await asyncio.sleep(60)

    with world.stage(as_job, as_workflow) as stage:
        job = stage.submit(tool)
        stage.client.run_jobs(advance_s=500)
        stage.result(job)
    assert next(request_ids) > 1
    assert world.events.count("clerk 0") == 1


def test_a_retry_asks_again_only_for_the_response_on_which_its_turn_has_failed():
    world, verdicts = World(), [True, False, False, False]
    lead, judge = (
        world.agent("lead", send("ann"), retries=1),
        world.agent("judge", retries=0, output_type=int),
    )

    @lead.output_validator
    def check(ctx: ai.RunContext, output: str) -> str:
        if not ctx.partial_output and not verdicts.pop():
            raise ai.ModelRetry("Once more")
        return output

    @durable(serial=True)
    async def chat(session: AsyncTransaction) -> None:
        with pytest.raises(ai.UnexpectedModelBehavior):
            await judge.run("Score")
        question = {"id": "1", "role": "user", "parts": [{"type": "text", "text": "Go"}]}
        async for _ in chat_turn(lead, session, {"messages": [question]}):
            pass

    with testing.connect([chat]) as client:
        job = client.create_session("chat").submit("chat")
        for _ in range(2):
            with pytest.raises(errors.ToolError, match="retries"):
                job.result()
            job.retry(force=True)
        job.result()
    assert world.events == ["judge 0", "lead 0", "send ann", "lead 1", *["lead 2"] * 3]


@pytest.mark.parametrize("seed", range(8))
def test_parallel_sub_agents_are_counted_once(seed):
    async def listen(_, events):
        async for _ in events:
            await asyncio.sleep(0.001)

    def usage_after(failures):
        world, chance = World(), random.Random(seed)
        rounds = {name: chance.randint(1, 3) for name in ("ann", "bob", "cy")}
        lead = world.agent("lead", [("delegate", {"name": it}) for it in rounds])
        requests = [f"{name} {number}" for name, count in rounds.items() for number in range(count + 1)]
        for request in requests:
            world.hooks[request] = functools.partial(asyncio.sleep, chance.random() / 50)
        for request in chance.sample(requests, failures):
            world.fail(request, refusal(429, 400))

        @lead.tool
        async def delegate(ctx: ai.RunContext, name: str) -> None:
            clerk = world.agent(name, *[send("eve")] * rounds[name], handler=listen if seed % 2 else None)
            await clerk.run("Help", usage=ctx.usage)

        async def run() -> list:
            usage = (await lead.run("Go")).usage
            return [usage.requests, usage.tool_calls, usage.total_tokens]

        with testing.connect([run]) as client:
            job = client.submit("run")
            client.run_jobs(advance_s=2000)
            return job.result()

    assert usage_after(3) == usage_after(0)


def test_a_sub_agent_compares_the_deps_that_its_tool_has_changed():
    world, customers = World(), ["bob", "ann"]
    lead, clerk = world.agent("lead", [("write", {})]), world.agent("clerk")

    @lead.tool
    async def write(ctx: ai.RunContext[Deps]) -> None:
        ctx.deps.customer = customers.pop()
        await clerk.run("Write a letter", deps=ctx.deps)
        if customers:
            raise RetryLater(0)

    async def run() -> None:
        await lead.run("Go", deps=Deps())

    with testing.connect([run]) as client, pytest.raises(errors.Refused, match=r"blocked.*deps\.customer"):
        client.submit("run").result()


@pytest.mark.parametrize("tool", ["as_job", "as_workflow"])
def test_a_tool_can_handle_the_rate_limit_of_its_sub_agent(tool):
    world = World()
    world.fail("clerk 0", refusal(429, 3600))
    lead, clerk = world.agent("lead", [("advise", {})]), ai.Agent(world.model("clerk"))

    @lead.tool_plain
    async def advise() -> str:
        try:
            return (await clerk.run("Help")).output
        except ai.ModelHTTPError:
            return "busy"

    @durable
    async def as_job() -> str:
        return (await lead.run("Go")).output

    @workflow
    async def as_workflow() -> str:
        return (await lead.run("Go")).output

    with testing.connect([as_job, as_workflow]) as client:
        assert client.submit(tool).result() == "lead: busy"


def test_the_keys_of_a_map_count():
    small, large = {"user": "ann"}, {"user": "ann", "admin": True}
    assert (difference(small, large), difference(large, small)) == ("deps.admin", "deps")
    assert not difference(large, small, ignore=["deps.admin"])


def test_a_session_counts_by_its_id():
    with testing.connect(input_tools) as client:
        ann, bob = client.session("ann"), client.session("bob")
    assert (difference(ann, bob), difference(ann, ann)) == ("deps", "")


@pytest.mark.parametrize("tool", ["as_job", "as_workflow"])
def test_instructions_may_change_between_chained_runs(tool):
    world, wording = World(), ["Be brief"]

    async def chain() -> None:
        agent = world.agent("lead", system_prompt=wording[0], instructions=wording[0])
        first = await agent.run("Go")
        await agent.run("More", message_history=first.all_messages())
        if tool == "as_workflow":
            await asyncio.sleep(60)
        elif current_job().attempt == 1:
            raise RetryLater(60)

    @durable
    async def as_job() -> None:
        await chain()

    @workflow
    async def as_workflow() -> None:
        await chain()

    with world.stage(as_job, as_workflow) as stage:
        job = stage.submit(tool)
        stage.client.run_jobs()
        wording[0] = "Be polite"
        stage.client.run_jobs(advance_s=61)
        stage.result(job)
    assert world.events == ["lead 0", "lead 1"]


def test_a_workflow_that_swaps_two_runs_is_blocked():
    world, customers = World(), ["ann", "bob"]

    @workflow
    async def run() -> None:
        for customer in customers:
            await world.agent("lead").run("Write a reply.", deps=customer)
        await asyncio.sleep(60)

    with world.stage(run) as stage:
        stage.submit("run")
        customers.reverse()
        with pytest.raises(errors.Refused, match="differs in deps"):
            stage.client.run_jobs(advance_s=61)
    assert world.events == ["lead 0"] * 2


@pytest.mark.parametrize("has_session", [True, False])
def test_a_large_result_survives_a_worker_that_stops_before_its_parts_are_stored(has_session, monkeypatch):
    world, document, resolve = World(), text_of(1, 4_500_000), Parts.resolve

    async def forget_and_resolve(_parts, stored):
        return await resolve(Parts(), stored)

    monkeypatch.setattr(Parts, "resolve", forget_and_resolve)

    async def read() -> str:
        await world.happen("read")
        return document

    @workflow
    async def run() -> bool:
        result = await world.agent("lead", [("read", {})], "Done", tools=[read]).run("Go")
        return result.all_messages()[2].parts[0].content == document

    lost = contextlib.nullcontext() if has_session else pytest.raises(errors.ToolError, match="was lost")
    with world.stage(run) as stage, lost:
        assert (stage.session if has_session else stage.client).submit("run").result()
        assert not stage.session.names("agent_results/*")
    assert world.events.count("read") == 1


@needs_nodes
def test_on_a_node():
    with running(1, input_tools, 1) as nodes:
        stage = Stage(nodes.client, is_sealed=True)
        stage.session["pending"] = ["ann", "bob"]
        job = stage.submit("answer_all")
        stage.ended(job)
        assert "differs in deps" in job.status().reason
        assert "reply-bob" not in stage.session
        stage.session["pending"] = ["ann", "bob"]
        job.retry().result()
        assert stage.session["reply-bob"] == "For bob"

        assert stage.result(stage.submit("read_large_file")) == input_tools.FILE_BYTES
        assert not stage.session.names("agent_results/*")


def test_an_agent_in_a_step_gets_no_half_answer():
    class Cut(WrapperModel):
        async def request(self, *_):
            return ai.ModelResponse([ai.TextPart("Take two tablets, ")], state="incomplete")

    @step
    async def ask() -> str:
        return (await ai.Agent(Cut("test"), capabilities=[SnakepitSteps()]).run("Go")).output

    @workflow(retries=0)
    async def run() -> str:
        return await ask()

    with testing.connect([run]) as client, pytest.raises(errors.ToolError, match="end marker"):
        client.submit("run").result()
