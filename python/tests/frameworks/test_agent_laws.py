"""Generated agents with sub-agents, approvals and fallbacks, under provider errors, crashes and a stop."""

import asyncio
import itertools
import os
import random
from collections import Counter

import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.models.function import FunctionModel

from snakepit import AsyncSession, current_job, workflow
from snakepit._testing._jobs import Jobs
from snakepit.errors import Unknown
from snakepit.integrations.pydantic_ai import SnakepitSteps
from tests.frameworks.agent_stage import DELEGATES, World, refusal

DAY = 86400
PROGRAMS = 6 * int(os.environ.get("SNAKEPIT_ROUNDS", "1"))


class Program:
    """A tree of agent runs. Each prompt names its script, which is a list of rounds of calls."""

    def __init__(self, chance):
        self.scripts, self.payees = {}, []
        self._add_script("root", chance, depth=0)
        self.has_fallback, self.has_handler, self.is_in_background = (chance.random() < 0.5 for _ in range(3))
        requests = [f"{name} {number}" for name, it in self.scripts.items() for number in range(len(it) + 1)]
        self.errors = {it: chance.choices([429, 503], k=chance.choice([0, 0, 1, 3])) for it in requests}
        self.errors |= {it: [503] for it in self.payees if chance.random() < 0.2}

    def _add_script(self, name, chance, depth):
        rounds = self.scripts[name] = [[] for _ in range(chance.randint(1, 2))]
        for number, calls in enumerate(rounds):
            for index in range(chance.randint(1, 2)):
                tool = chance.choice(["pay", "ask_and_pay", "delegate"][: 2 if depth else 3])
                calls.append((tool, f"{name}.{number}{index}"))
                if tool == "delegate":
                    self._add_script(calls[-1][1], chance, depth + 1)
                else:
                    self.payees.append(calls[-1][1])


class Trial(World):
    """One run of a program. `keys` is the bank's ledger."""

    def __init__(self, program, stop_at):
        super().__init__()
        self.program, self.stop_at = program, stop_at
        self.errors = {event: list(statuses) for event, statuses in program.errors.items()}
        self.keys, self.after_stop = {}, None
        # The payments that models have asked for before the stop.
        self.ordered = set()

    async def attempt(self, event):
        self.events.append(event)
        if len(self.events) == self.stop_at:
            self.stop()
            self.after_stop = len(self.events)
        if statuses := self.errors.get(event):
            raise refusal(statuses.pop(0))

    def workflow(self):
        async def respond(messages, _):
            name = messages[0].parts[-1].content
            number = sum(message.kind == "response" for message in messages)
            if self.after_stop is not None and name != "cleanup":
                # It was already on its way, and must be interrupted.
                await asyncio.sleep(5)
            await self.attempt(f"{name} {number}")
            rounds = self.program.scripts.get(name, [])
            calls = [ai.ToolCallPart(tool, {"name": it}) for tool, it in (*rounds, [])[number]]
            if self.after_stop is None:
                self.ordered.update(call.args["name"] for call in calls)
            return ai.ModelResponse(calls or [ai.TextPart("Done")])

        async def ignore(_ctx, _events):
            pass

        def model(name):
            return FunctionModel(respond, stream_function=self.streamed(respond), model_name=name)

        steps = SnakepitSteps(event_stream_handler=ignore if self.program.has_handler else None)
        fallback = [ModelFallback(model("spare"))] * self.program.has_fallback
        agent = ai.Agent(model("first"), name="agent", capabilities=[steps, *fallback])

        @agent.tool_plain
        async def pay(name: str) -> None:
            await self.attempt(name)
            self.keys.setdefault(name, []).append(current_job().idempotency_key)

        @agent.tool(metadata=DELEGATES)
        async def delegate(ctx: ai.RunContext[AsyncSession], name: str) -> str:
            return (await agent.run(name, deps=ctx.deps, usage=ctx.usage)).output

        @agent.tool(metadata=DELEGATES)
        async def ask_and_pay(ctx: ai.RunContext[AsyncSession], name: str) -> None:
            await ctx.deps.ask(name, by="staff", timeout_s=DAY)
            self.program.scripts[f"{name}!"] = [[("pay", name)]]
            await agent.run(f"{name}!", deps=ctx.deps)

        @workflow(retries=4)
        async def run(session: AsyncSession) -> None:
            task = asyncio.ensure_future(agent.run("root", deps=session))
            try:
                await (asyncio.shield(task) if self.program.is_in_background else task)
            except asyncio.CancelledError:
                await asyncio.wait([task])
                if task.cancelled():
                    await agent.run("cleanup")
                raise

        return run

    def finish(self):
        with self.stage(self.workflow()) as stage:
            job = stage.submit("run")
            for _ in range(100):
                status = job.status()
                assert "blocked" not in status.reason, status.reason
                if status.has_ended:
                    self.steps = self.journal(job)
                    return status.state
                for question in () if status.stopped else status.questions:
                    stage.acting_as("staff").job(job.name).answer(question.id, True)
                stage.client.run_jobs(advance_s=20)
        pytest.fail("the job doesn't end")


@pytest.fixture
def crash(monkeypatch):
    """Set `crash.at` to lose the connection before or after that commit of a journal."""
    answer = Jobs.answer_workflow

    def cross_boundary(request):
        if hasattr(request, "entries"):
            cross_boundary.at -= 1
            if cross_boundary.at == 0:
                raise Unknown("the connection was lost")

    def answer_or_crash(jobs, job, request, cause):
        cross_boundary(request)
        response = answer(jobs, job, request, cause)
        cross_boundary(request)
        return response

    monkeypatch.setattr(Jobs, "answer_workflow", answer_or_crash)
    cross_boundary.at = 0
    return cross_boundary


def generate(number):
    seed = os.environ.get("SNAKEPIT_SEED", "1")
    print(f"SNAKEPIT_SEED={seed}")
    chance = random.Random(f"{seed} {number}")
    return Program(chance), chance


def check_ledger(trial):
    """Each payment has one key, which is its own."""
    assert all(len(set(keys)) == 1 for keys in trial.keys.values())
    assert len({keys[0] for keys in trial.keys.values()}) == len(trial.keys)


@pytest.mark.parametrize("number", range(PROGRAMS))
def test_everybody_is_paid_once_despite_errors_and_crashes(number, crash):
    program, chance = generate(number)
    clean = Trial(program, stop_at=0)
    assert clean.finish() == "succeeded"
    boundaries = -crash.at
    assert {name: len(keys) for name, keys in clean.keys.items()} == dict.fromkeys(program.payees, 1)
    check_ledger(clean)
    # The first program gets a crash at every boundary.
    for crash.at in chance.sample(
        range(1, boundaries + 1), boundaries if number == 0 else min(boundaries, 4)
    ):
        trial = Trial(program, stop_at=0)
        assert trial.finish() == "succeeded"
        assert trial.keys.keys() == clean.keys.keys()
        check_ledger(trial)
        assert Counter(trial.steps)["tool pay"] == len(program.payees)


@pytest.mark.parametrize("number", range(PROGRAMS))
def test_a_stop_at_any_moment_ends_the_run(number, crash):
    program, chance = generate(number)
    # Only the first program is stopped at every event.
    for stop_at in itertools.count(chance.randint(1, 4), 4) if number else itertools.count(1):
        crash.at = chance.choice([0, chance.randint(1, 40)])
        trial = Trial(program, stop_at)
        state = trial.finish()
        check_ledger(trial)
        if trial.after_stop is None or state == "succeeded":
            # Only the last answer can overtake a stop.
            assert trial.events[stop_at - 1 :] in ([], [f"root {len(program.scripts['root'])}"])
            break
        assert state == "cancelled"
        later = trial.events[trial.after_stop :]
        assert {it for it in later if it not in program.payees} == {"cleanup 0"}
        # Each tool whose step had begun has finished, and there are no others.
        assert trial.keys.keys() == set(trial.events) & set(program.payees)
        assert trial.keys.keys() <= trial.ordered
