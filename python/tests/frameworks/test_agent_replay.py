"""What a retried run of a pydantic-ai agent keeps, besides the results of its steps."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections import Counter, OrderedDict, UserList, defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from pathlib import Path, PureWindowsPath
from typing import Any, NamedTuple

import pydantic_ai as ai
import pytest
from pydantic import HttpUrl
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

from snakepit import RetryLater, _running, current_job, durable, errors, step, testing
from snakepit.integrations._extras import require_minimum
from snakepit.integrations._pydantic_ai.deps import Tracker
from snakepit.integrations._pydantic_ai.run import Run
from snakepit.integrations.pydantic_ai import SnakepitSteps, chat_turn
from tests.frameworks.test_pydantic_ai import caller, question, twice
from tests.tools import test_steps

marks = test_steps.marks
pytestmark = pytest.mark.filterwarnings("ignore:a retry of the agent may differ")


@pytest.fixture(autouse=True)
def forget_warnings() -> None:
    _running._warned.clear()


def agent_with(*tools: Any, **options: Any) -> ai.Agent[Any, Any]:
    model = caller([], *(tool.__name__ for tool in tools))
    return ai.Agent(model, name="agent", tools=tools, capabilities=[SnakepitSteps()], **options)


class Cart:
    def __init__(self) -> None:
        self.items: list[str] = []


@dataclass
class Deps:
    cart: Cart = field(default_factory=Cart)
    notes: dict[str, Any] = field(default_factory=lambda: {"old": None})
    lock: Any = field(default_factory=threading.Lock)


@pytest.mark.parametrize("fails", [False, True])
def test_changes_to_deps_are_replayed_in_their_order(fails: bool) -> None:
    runs: list[str] = []

    async def cups(ctx: ai.RunContext[Deps]) -> None:
        while not runs:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if fails and current_job().attempt == 1:
            raise RetryLater(0)
        ctx.deps.cart.items.append("cups")
        runs.append("cups")

    async def tea(ctx: ai.RunContext[Deps]) -> None:
        ctx.deps.cart.items.append("tea")
        ctx.deps.notes["sizes"] = {1, 2}
        del ctx.deps.notes["old"]
        runs.append("tea")

    async def run(_: Any) -> Any:
        deps = Deps()
        items = deps.cart.items
        await agent_with(cups, tea).run("Go", deps=deps)
        return items, deps.notes

    assert twice(run)[0][-1] == (["tea", "cups"], {"sizes": {1, 2}})
    assert runs == ["tea", "cups"]


def test_a_replay_fails_if_it_loses_data_and_warns_about_a_client(caplog: pytest.LogCaptureFixture) -> None:
    def load(ctx: ai.RunContext[Deps]) -> None:
        ctx.deps.notes["table"] = UserList([1])

    def connect(ctx: ai.RunContext[Deps]) -> None:
        ctx.deps.notes["client"] = threading.Lock()

    with pytest.raises(errors.ToolError, match="can't be replayed: the step tool load"):
        twice(lambda _: agent_with(load).run("Go", deps=Deps()))
    twice(lambda _: agent_with(connect).run("Go", deps=Deps()))
    assert "the step tool connect put an object into deps" in caplog.text


class Login(NamedTuple):
    user: Any
    password: str | None = None


@pytest.mark.parametrize("is_new", [True, False])
def test_standard_types_in_deps_are_replayed(
    is_new: bool, marks: dict[int, bool], caplog: pytest.LogCaptureFixture
) -> None:
    marks.update({1: is_new, 2: is_new})
    values = [
        *(Path("a"), {PureWindowsPath("c:/b")}, {Path("a"): b"\xff"}, Login(Path("a")), range(1, 9, 2)),
        *(ip_address("::1"), ip_network("10.0.0.0/8"), HttpUrl("https://example.com/a")),
        *(OrderedDict(b=1, a=2), Counter("tee"), defaultdict(list, a=[1])),
    ]
    runs = []

    async def read(ctx: ai.RunContext[dict[str, Any]]) -> None:
        runs.append("read")
        ctx.deps["opened"] += values
        ctx.deps["folders"][0] = ctx.deps["folder"] = Path("new")

    async def run(_: Any) -> str:
        deps = {"opened": [], "folder": Path("old"), "folders": [Path("old")]}
        await agent_with(read).run("Go", deps=deps)
        return repr(deps)

    (first, second), _ = twice(run)
    assert (first, runs, caplog.text) == (second, ["read"], "")


async def keep_table(ctx: ai.RunContext[Deps]) -> None:
    ctx.deps.notes["table"] = UserList([1])


def test_the_first_attempt_warns() -> None:
    async def run() -> None:
        await agent_with(keep_table).run("Go", deps=Deps())

    with testing.connect([run]) as client, pytest.warns(RuntimeWarning, match="a replay fails the job"):
        client.submit("run").result()


def test_state_that_outlives_an_attempt_is_not_changed_twice() -> None:
    def add(ctx: ai.RunContext[list[str]]) -> None:
        ctx.deps.append("tea")

    items: list[str] = []
    agent = ai.Agent(caller([], "add"), tools=[add], capabilities=[SnakepitSteps(ignore=["deps"])])
    twice(lambda _: agent.run("Go", deps=items))
    assert items == ["tea"]


def test_a_job_does_not_store_what_it_shares_with_another() -> None:
    cache: dict[str, Any] = {}
    trackers = [Tracker(Deps(notes=cache), job) for job in ("ann", "bob")]
    cache["bob"] = "private"
    assert [tracker.changes() for tracker in trackers] == [[], []]


def test_credentials_in_deps_are_not_stored(caplog: pytest.LogCaptureFixture) -> None:
    notes: dict[str, Any] = {"_token": None}
    tracker = Tracker(notes, "job")
    notes.update(_token="hunter2", logins=[{"Authorization": "hunter2"}], cost_per_token=2)
    notes.update(urls={HttpUrl("https://ann:hunter2@example.com")}, login=Login("ann", "hunter2"))
    notes.update(pin=2468, signing_key="hunter2", password_attempts=1, pincode=560001)
    changes = tracker.changes()
    assert "hunter2" not in str(changes)

    restored = {"_token": None}
    replay = Tracker(restored, "job")
    replay.replay("login", changes)
    replay.settle()
    assert restored == {"_token": None, "cost_per_token": 2, "password_attempts": 1, "pincode": 560001}
    assert "looks like a credential" in caplog.text


def test_usage_includes_replayed_tools_and_sub_agents() -> None:
    async def plain() -> None:
        pass

    async def delegate(ctx: ai.RunContext[None]) -> None:
        await ai.Agent(caller([], "plain"), tools=[plain]).run("Help", usage=ctx.usage)

    (first, second), _ = twice(lambda _: agent_with(delegate, plain).run("Go"))
    assert first.usage == second.usage
    assert (second.usage.requests, second.usage.tool_calls) == (4, 3)


@pytest.mark.parametrize("has_steps", [False, True])
def test_an_interrupted_sub_agent_continues(has_steps: bool) -> None:
    mails: list[int] = []

    def respond(messages: list[ai.ModelMessage], _: Any) -> ai.ModelResponse:
        if len(messages) > 1 and current_job().attempt == 1:
            raise ai.ModelHTTPError(429, "model", headers={"retry-after": "0"})
        return ai.ModelResponse([ai.TextPart("Sent") if len(messages) > 1 else ai.ToolCallPart("mail")])

    inner = ai.Agent(FunctionModel(respond), capabilities=[SnakepitSteps()] if has_steps else [])

    @inner.tool_plain
    def mail() -> None:
        mails.append(1)

    async def delegate() -> None:
        await inner.run("Help")

    twice(lambda _: agent_with(delegate).run("Go"))
    # The name is inferred from the caller's frame, and is part of the agent's keys.
    assert (mails, inner.name) == ([1], "inner")


def test_output_functions_and_validators_run_once() -> None:
    numbers = itertools.count()

    def book(_: str) -> int:
        return next(numbers)

    agent = agent_with(lambda: None, output_type=ai.TextOutput(book))

    @agent.output_validator
    def reject_the_first(number: int) -> int:
        if number == 0:
            raise ai.ModelRetry("again")
        return number

    results, _ = twice(lambda _: agent.run("Go"))
    assert [(result.output, len(result.all_messages())) for result in results] == [(1, 6)] * 2


def test_an_output_that_cannot_be_stored_is_computed_again(caplog: pytest.LogCaptureFixture) -> None:
    def to_cart(_: str) -> Any:
        return Cart()

    results, _ = twice(lambda _: agent_with(lambda: None, output_type=ai.TextOutput(to_cart)).run("Go"))
    assert [type(result.output) for result in results] == [Cart, Cart]
    assert "its output can't be stored" in caplog.text


def test_tools_that_defer_run_once() -> None:
    runs: list[str] = []

    async def schedule() -> None:
        runs.append("schedule")
        raise ai.CallDeferred({"task": len(runs)})

    async def pay(ctx: ai.RunContext[None]) -> None:
        runs.append("pay" if ctx.tool_call_approved else "ask")
        if not ctx.tool_call_approved:
            raise ai.ApprovalRequired({"amount": 40})

    async def run(_: Any) -> Any:
        agent = agent_with(schedule, pay, output_type=[str, ai.DeferredToolRequests])
        paused = await agent.run("Go")
        answers = ai.DeferredToolResults(calls={"call-0": "done"}, approvals={"call-1": True})
        resumed = await agent.run(message_history=paused.all_messages(), deferred_tool_results=answers)
        return paused.output.metadata, resumed.output

    (first, second), _ = twice(run)
    assert (first, sorted(runs)) == (second, ["ask", "pay", "schedule"])


@pytest.mark.parametrize(("statuses", "attempts"), [((401, 429), 4), ((401, 500), 2), ((401, 400), 1)])
def test_a_fallback_is_retried_like_its_most_promising_model(
    statuses: tuple[int, int], attempts: int
) -> None:
    def failing(status: int) -> FunctionModel:
        def respond(*_: Any) -> ai.ModelResponse:
            raise ai.ModelHTTPError(status if current_job().attempt < 4 else 400, "model")

        return FunctionModel(respond)

    @durable(retries=1, retry_delay_s=0)
    async def ask() -> None:
        await ai.Agent(FallbackModel(*map(failing, statuses)), capabilities=[SnakepitSteps()]).run("Go")

    with testing.connect([ask]) as client:
        job = client.submit("ask")
        with pytest.raises(errors.ToolError):
            job.result()
        assert job.status().attempt == attempts


def test_a_retried_turn_saves_an_enqueued_message_once() -> None:
    async def respond(messages: list[ai.ModelMessage], _: Any) -> AsyncIterator[Any]:
        yield {0: DeltaToolCall("note", "{}")} if len(messages) == 1 else "Done"

    async def note(ctx: ai.RunContext[None]) -> None:
        ctx.enqueue("Be brief")

    agent = ai.Agent(FunctionModel(stream_function=respond), tools=[note], capabilities=[SnakepitSteps()])

    async def run(session: Any) -> list[Any]:
        async for _ in chat_turn(agent, session, question("q")):
            pass
        return [part.get("content") for message in await session.get("chat") for part in message["parts"]]

    assert twice(run)[0] == [["q", None, None, "Be brief", "Done"]] * 2


def test_an_old_version_is_named() -> None:
    require_minimum("pydantic-ai", "2.100.0")
    with pytest.raises(
        ImportError, match=r"needs pydantic-ai-slim 2\.\d+ or later, but 2\.9\.1 is installed"
    ):
        require_minimum("pydantic-ai", "2.9.1")


def test_a_sub_agent_that_an_earlier_release_has_begun_keeps_its_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    payments: list[str] = []
    dump = Run.dump_response

    def dump_without_inputs(run: Run, response: ai.ModelResponse) -> dict[str, Any]:
        return {name: it for name, it in dump(run, response).items() if name != "inputs"}

    @step
    async def charge() -> None:
        payments.append(current_job().idempotency_key)

    async def pay() -> None:
        await charge()

    async def delegate() -> None:
        await ai.Agent(caller([], "pay"), tools=[pay]).run("Help")
        if current_job().attempt == 1:
            monkeypatch.undo()
            raise RetryLater(0)

    monkeypatch.setattr(Run, "dump_response", dump_without_inputs)
    twice(lambda _: agent_with(delegate).run("Go", deps=current_job().attempt))
    assert len(payments) == 1
