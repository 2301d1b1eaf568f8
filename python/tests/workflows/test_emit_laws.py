"""Generated workflows that emit, with failures, cancellations, rejections, restarts, retries and crashes."""

import asyncio
import collections
import os
import random
import threading
import types

import pytest

from snakepit import AsyncSession, RetryLater, current_job, step, testing, workflow
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._proto.session_v1_pb2 import AppendJournalRequest, LoadJournalRequest
from snakepit._testing._jobs import Jobs
from snakepit._testing._node import Node
from snakepit._values import _encoding
from snakepit.errors import Invalid, Unknown

FIRST_SEED = int(os.environ.get("SNAKEPIT_SEED", "1"))
PROGRAMS = 25 * int(os.environ.get("SNAKEPIT_ROUNDS", "1"))
LISTS = ("chat", "thoughts")
DAY = 86400


def generate(dice):
    """Rounds of groups of concurrent steps. The variable `number` is no list, so its parts are rejected."""

    def one_step(name):
        ending = dice.choice(["returns"] * 4 + ["fails", "is rejected", "is cancelled", "is cancelled"])
        variables = dice.sample(LISTS, dice.randint(0, 2))
        if ending == "is cancelled" and dice.random() < 0.3:
            variables.append("number")
        return types.SimpleNamespace(
            name=name,
            is_async=ending == "is cancelled" or dice.random() < 0.5,
            variables=variables,
            tokens=dice.randint(1, 3),
            setbacks=dice.choices([ValueError, RetryLater], k=dice.choice([0, 0, 1, 2])),
            ending=ending,
        )

    return [
        [[one_step(f"s{a}{b}{c}") for c in range(dice.randint(1, 3))] for b in range(dice.randint(1, 3))]
        for a in range(dice.randint(1, 2))
    ]


class Run:
    """Runs a program in memory, and checks each commit. `emits` says whether an attempt's code emits."""

    def __init__(self, seed, *, scale=1, emits=lambda: True, crash_chance=0.0):
        self.program = generate(random.Random(seed))
        self.dice = random.Random(seed)
        self.scale, self.emits, self.crash_chance = scale, emits, crash_chance
        self.tries = collections.Counter()
        self.expected = {name: [] for name in LISTS}
        self.entries = []
        self.items = []
        self.change_count = 0
        self.violations = []
        self.may_end = False
        self.begin_attempt()

    def begin_attempt(self):
        self.is_emitting = self.emits()
        # By step: the text of each variable in its latest try.
        self.emitted = {}
        self.hanging = collections.defaultdict(threading.Event)

    def try_step(self, session, spec):
        self.tries[spec.name] += 1
        number = self.tries[spec.name]
        words = [f"{spec.name}.{number}.{index} " for index in range(spec.tokens * self.scale)]
        self.emitted[spec.name] = dict.fromkeys(spec.variables if self.is_emitting else (), "".join(words))
        for word in words:
            for name in self.emitted[spec.name]:
                session.emit(name, word)
        if spec.ending != "is cancelled" and number <= len(spec.setbacks):
            raise spec.setbacks[number - 1](1)
        if spec.ending == "fails":
            raise ValueError(spec.name)
        return spec.name

    async def call(self, session, spec):
        async def work():
            result = self.try_step(session, spec)
            if spec.ending == "is rejected":
                await session.put("typed", "no integer")
            if spec.ending == "is cancelled":
                self.hanging[spec.name].set()
                await asyncio.sleep(DAY)
            return result

        options = {"name": spec.name, "retries": 2, "retry_delay_s": 1}
        if spec.is_async or spec.ending == "is rejected":
            task = asyncio.create_task(step(work, **options)())
        else:
            task = asyncio.create_task(
                asyncio.to_thread(step(lambda: self.try_step(session, spec), **options))
            )
        if spec.ending == "is cancelled":
            await asyncio.to_thread(step(lambda: self.hanging[spec.name].wait(60), name=f"wait {spec.name}"))
            task.cancel()
        try:
            return await task
        except (ValueError, Invalid, asyncio.CancelledError) as error:
            return type(error).__name__

    def adapter(self):
        @workflow
        async def run(session: AsyncSession, results: list):
            results = [*results, []]
            for group in self.program[len(results) - 1]:
                results[-1] += await asyncio.gather(*(self.call(session, spec) for spec in group))
            if len(results) < len(self.program):
                return current_job().restart(results=results)
            step(lambda: 1 / self.may_end, name="needs a retry", retries=0)()
            return results

        module = types.ModuleType(__name__)
        module.run = run
        return module

    def answer(self, answer, jobs, job, request, cause):
        if isinstance(request, LoadJournalRequest):
            self.begin_attempt()
        if not isinstance(request, AppendJournalRequest):
            return answer(jobs, job, request, cause)
        self.maybe_crash()
        response = answer(jobs, job, request, cause)
        self.change_count += len(request.commit.changes)
        for entry in map(JobEntryRecorded.FromString, request.entries):
            self.entries.append((entry.operation, entry.phase, entry.outcome, entry.result[:64]))
            emitted = self.emitted.get(entry.operation, {})
            if entry.phase == "end" and entry.outcome in ("ok", "cancelled") and "number" not in emitted:
                mark = {"interrupted": True} if entry.outcome == "cancelled" else {}
                for name, text in emitted.items():
                    self.expected[name].append({"step": entry.operation, "text": text} | mark)
        if self.saved() != self.expected:
            self.violations.append(self.entries[-1])
        self.maybe_crash()
        return response

    def maybe_crash(self):
        if self.dice.random() < self.crash_chance:
            raise Unknown("the connection was lost")

    def saved(self):
        lists = self.session.get_many(*LISTS)
        return {
            name: [{key: it[key] for key in it.keys() - {"id"}} for it in parts]
            for name, parts in lists.items()
        }

    def finish(self):
        answer, show = Jobs.answer_workflow, Node.show_progress

        def note_item(node, invocation, progress):
            self.items.append(_encoding.decode(progress.value))
            show(node, invocation, progress)

        with pytest.MonkeyPatch.context() as patch, testing.connect(self.adapter()) as client:
            patch.setattr(Jobs, "answer_workflow", lambda *arguments: self.answer(answer, *arguments))
            patch.setattr(Node, "show_progress", note_item)
            self.session = client.create_session("s")
            self.session.register("typed", 1, type="integer")
            for name, value in {"number": 1, "chat": [], "thoughts": []}.items():
                self.session[name] = value
            job = self.session.submit("run", results=[])
            client.run_jobs(advance_s=DAY)
            assert job.status().state == "failed"
            self.may_end = True
            job.retry()
            client.run_jobs(advance_s=DAY)
            self.result = job.result()
            assert (self.violations, self.saved()) == ([], self.expected)
            self.ids = [part["id"] for name in LISTS for part in self.session[name]]
        return self


@pytest.fixture(params=range(FIRST_SEED, FIRST_SEED + PROGRAMS))
def seed(request):
    print(f"SNAKEPIT_SEED={request.param}")
    return request.param


def test_a_part_is_saved_exactly_with_its_steps_success_or_cancellation(seed):
    run = Run(seed, crash_chance=0.1).finish()
    assert len(set(run.ids)) == len(run.ids)
    assert {item["id"] for item in run.items if "saved" in item} <= set(run.ids)


def test_each_draft_ends_once_and_tokens_add_nothing_to_the_log(seed):
    few, many = Run(seed).finish(), Run(seed, scale=40).finish()
    assert (sorted(few.entries), few.change_count) == (sorted(many.entries), many.change_count)
    counts, saved = {}, []
    for item in few.items:
        if "n" in item:
            assert counts.setdefault(item["id"], 0) == item["n"]
            counts[item["id"]] += 1
        else:
            del counts[item["id"]]
            saved += [item["id"]] if "saved" in item else []
    assert (counts, sorted(saved)) == ({}, sorted(few.ids))


def test_emitting_never_changes_a_replay(seed):
    silent, emitting = Run(seed, emits=lambda: False).finish(), Run(seed).finish()
    assert sorted(silent.entries) == sorted(emitting.entries)
    dice = random.Random(seed)
    mixed = Run(seed, emits=lambda: dice.random() < 0.5, crash_chance=0.1).finish()
    assert silent.result == emitting.result == mixed.result
