"""However often it is interrupted, a workflow has the effects and result of some uninterrupted run, apart
from repeating a step that was in flight. Otherwise it stops before any new effect.

SNAKEPIT_PROGRAMS sets the number of random programs, and SNAKEPIT_SEED the first one.
"""

import os
import random
from collections import Counter

import pytest

from snakepit.worker._workflows._engine import Engine
from tests.workflows import programs, reference
from tests.workflows.reference import Violation
from tests.workflows.world import World

FIRST_SEED = int(os.environ.get("SNAKEPIT_SEED", "0"))
PROGRAMS = int(os.environ.get("SNAKEPIT_PROGRAMS", "40"))


def trial(seed, crashes, engine_class, *, deploys=False):
    """Run one program to its end, and check the run. A deploy follows the first crash."""
    is_async = seed % 4 > 0
    rounds = 2 if seed % 5 == 0 and not deploys else 1
    program = original = programs.generate(random.Random(seed), is_async)
    world = World(seed, crashes)
    world.was_blocked = False
    seen = []
    for _ in range(500):
        is_new = deploys and world.boundaries >= min(crashes)
        if is_new:
            deploys = False
            program = programs.mutate(random.Random(f"{seed} {crashes}"), original, is_async)
        position = world.position
        engine = engine_class(world.history(), world, world)
        verdict = world.run_attempt(engine, program, seen, is_async)
        if verdict.state == "blocked":
            if not is_new or program == original:
                raise Violation(f"stuck: {verdict.reason}")
            if world.position > position:
                raise Violation("an effect came before the block")
            program = original
            world.was_blocked = True
        elif verdict.state in ("waiting", "interrupted"):
            world.sleep_until_woken(verdict)
        elif verdict.state == "returned" and world.round < rounds:
            seen = verdict.value
            world.restart(engine.cursors)
        else:
            endings = {
                "returned": ["returned", verdict.value],
                "raised": reference.describe_error(verdict.value),
            }
            world.observed.ending = endings.get(verdict.state, ["cancelled"])
            reference.check(world.observed, program, is_async=is_async, rounds=rounds)
            return world
    raise Violation("stuck: no progress")


def explore(seed, engine_class=Engine):
    """No crash; a crash at each boundary, with and without a deploy; and three runs with many crashes."""
    counts = Counter()
    plans = [(set(), False)]
    for crashes, deploys in plans:
        try:
            world = trial(seed, crashes, engine_class, deploys=deploys)
        except Violation as violation:
            raise Violation(
                f"{violation} (seed {seed}, crashes {sorted(crashes)[:5]}, deploy {deploys})"
            ) from None
        counts.update(runs=1, deploys=int(deploys), blocked=int(world.was_blocked))
        if not crashes:
            dice = random.Random(seed)
            plans += [
                ({at + 1}, with_deploy) for with_deploy in (False, True) for at in range(world.boundaries)
            ]
            plans += [(set(dice.sample(range(1, 200), 60)), False) for _ in range(3)]
    return counts


def test_an_interrupted_workflow_equals_an_uninterrupted_one():
    counts = sum(map(explore, range(FIRST_SEED, FIRST_SEED + PROGRAMS)), Counter())
    print(f"seeds from {FIRST_SEED}: {dict(counts)}")
    assert 0 < counts["blocked"] < counts["deploys"]


# --- planted faults, which the test above must be able to find ---


class CompletionOrderIsLost(Engine):
    def advance(self, only=None):
        for key in [only.key] if only else self._pending:
            entry = next((entry for entry in self._replay if entry.key == key), None)
            if entry is not None:
                self._replay.remove(entry)
                self._replay.appendleft(entry)
                break
        super().advance(only)


class FailuresRunAgain(Engine):
    def _deliver(self, entry, only):
        is_stored = any(entry is stored for stored in self._history.entries)
        if is_stored and entry.kind == "step" and entry.outcome and entry.outcome.status == "raised":
            self._steps.run_step(self._pending[entry.key])
        super()._deliver(entry, only)


class WritesCommitApart(Engine):
    def _record(self, entry, operation=None, changes=None):
        if changes:
            changes()
        return super()._record(entry, operation)


class StepsRunBeforeTheCommit(Engine):
    def _launch_due_steps(self, only):
        self._journal.flush = lambda: None
        try:
            super()._launch_due_steps(only)
        finally:
            del self._journal.flush


class RacesGoToTheFirstCall(Engine):
    def _earliest(self, endings):
        return endings[0]


class SuspensionCanBeCaught(Engine):
    def issue(self, operation):
        if self.verdict and self.verdict.state == "waiting" and not self.cancel_main:
            self.verdict = None
        super().issue(operation)


class StopIgnoresStepsInFlight(Engine):
    def _can_interrupt(self, _step, _now_ms):
        return True


@pytest.mark.parametrize("fault", Engine.__subclasses__())
def test_a_planted_fault_causes_a_wrong_run(fault):
    for seed in range(300):
        try:
            explore(seed, fault)
        except Violation as violation:
            if not str(violation).startswith("stuck"):
                return
    pytest.fail("no program has found it")
