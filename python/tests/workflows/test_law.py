"""However often it is interrupted, a workflow has the effects and result of some uninterrupted run, apart
from repeating a step that was in flight. Otherwise it stops before any new effect.

SNAKEPIT_PROGRAMS sets the number of random programs, and SNAKEPIT_SEED the first one.
"""

import os
import random
from collections import Counter

import pytest

from snakepit.worker._workflows import _engine
from snakepit.worker._workflows._branches import with_best_guess
from snakepit.worker._workflows._cuts import Remainder
from snakepit.worker._workflows._engine import Engine, State
from snakepit.worker._workflows._pending import Pending
from snakepit.worker._workflows._recorder import Recorder
from tests.workflows import programs, reference
from tests.workflows.reference import Violation
from tests.workflows.world import World

FIRST_SEED = int(os.environ.get("SNAKEPIT_SEED", "0"))
PROGRAMS = int(os.environ.get("SNAKEPIT_PROGRAMS", "40"))
# What happens besides crashes. Deploys follow the first crash.
VARIATIONS = ("nothing", "loose calls", "deploy", "safe deploy", "retry", "cut")
DEPLOYS = {"deploy": programs.mutate, "safe deploy": programs.mutate_safely}


class Trial:
    """Runs one program to its end, and checks the run."""

    def __init__(self, variation, seed, crashes):
        self.variation = variation
        self.dice = random.Random(f"{seed} {sorted(crashes)}")
        self.is_async = seed % 4 > 0
        self.rounds = 2 if seed % 5 == 0 and variation in ("nothing", "loose calls") else 1
        self.original = programs.generate(random.Random(seed), self.is_async)
        self.program = self.original
        self.world = World(seed, crashes)
        self.world.may_ignore = variation == "loose calls" or (variation == "cut" and seed % 2 == 0)
        self.world.has_jitter = variation == "loose calls" or (variation == "safe deploy" and seed % 2 == 1)
        self.seen = []
        self.is_on_new_branch = False
        self.counts = Counter(runs=1)

    def run(self):
        world = self.world
        for _ in range(900):
            is_new = self.deploy()
            position = world.position
            length = len(world.entries)
            verdict = with_best_guess(self.replay)
            self.check_branch(has_recorded=len(world.entries) > length)
            if verdict.state == "blocked":
                if not is_new or self.variation != "deploy" or self.program == self.original:
                    raise Violation(f"stuck: {verdict.reason}") from verdict.value
                if world.position > position:
                    raise Violation("an effect came before the block")
                self.program = self.original
                world.observed.release = "1"
                self.counts["blocked"] += 1
            elif self.retry(verdict):
                self.counts["retries"] += 1
            elif verdict.state in ("waiting", "interrupted"):
                world.sleep_until_woken(verdict)
            elif verdict.state == "returned" and world.round < self.rounds:
                self.seen = verdict.value
                world.emit("finish", resumed=self.engine.remainder.resumed_ms)
                world.restart(self.engine.cursors)
            else:
                return self.check(verdict)
        raise Violation("stuck: no progress")

    def replay(self, guess):
        self.guess = guess
        self.engine = _engine.Engine(self.world.history(), self.world, self.world, guess)
        return self.world.run_attempt(self.engine, self.program, self.seen, self.is_async)

    def check_branch(self, *, has_recorded):
        if self.is_on_new_branch and False in self.guess.answers.values():
            raise Violation("the job has left the new branch")
        self.is_on_new_branch |= has_recorded and True in self.guess.answers.values()

    def deploy(self):
        has_crashed = any(at <= self.world.boundaries for at in self.world.crashes)
        if self.variation not in DEPLOYS or not has_crashed or self.counts["deploys"]:
            return False
        self.program = DEPLOYS[self.variation](self.dice, self.original, self.is_async)
        self.world.observed.release = "2"
        self.counts["deploys"] += 1
        return True

    def retry(self, verdict):
        """Retry a failed job, or cut any job that isn't running at a random entry."""
        world = self.world
        if self.counts["retries"] == 3 or not world.entries:
            return False
        if self.variation == "retry" and verdict.state == "raised":
            world.resubmit()
            return True
        if self.variation != "cut" or verdict.state == "interrupted" or self.dice.random() < 0.5:
            return False
        if verdict.state != "waiting":
            world.resubmit()
        world.cut(self.dice.randint(0, len(world.entries)))
        return True

    def check(self, verdict):
        self.world.emit("finish", resumed=self.engine.remainder.resumed_ms)
        observed = self.world.observed
        endings = {"returned": ["returned", verdict.value], "raised": reference.describe_error(verdict.value)}
        observed.ending = endings.get(verdict.state, ["cancelled"])
        # The oracle doesn't see the jitter that another release adds to an open timer.
        is_exact = not (self.world.has_jitter and self.counts["deploys"])
        reference.check(
            observed, self.program, is_async=self.is_async, rounds=self.rounds, has_exact_clock=is_exact
        )
        self.counts.update(event["type"] for event in observed.log if event["type"] in ("cut", "stop"))
        self.counts["loose"] += self.guess.loose_matches
        self.counts["old branch"] += False in self.guess.answers.values()
        return self.counts


def explore(variation, seed):
    """No crash, a crash at each boundary, and three runs with many crashes."""
    counts = Counter()
    plans = [set()]
    for crashes in plans:
        trial = Trial(variation, seed, crashes)
        try:
            counts += trial.run()
        except Violation as violation:
            violation.add_note(f"seed {seed}, crashes {sorted(crashes)[:5]}")
            raise
        if not crashes:
            plans += [{at + 1} for at in range(trial.world.boundaries)]
            plans += [set(trial.dice.sample(range(1, 200), 60)) for _ in range(3)]
    return counts


@pytest.mark.parametrize(
    ("variation", "expected"),
    [*zip(VARIATIONS, ("runs", "loose", "blocked", "old branch", "cut", "cut"), strict=True)],
)
def test_an_interrupted_workflow_equals_an_uninterrupted_one(variation, expected):
    counts = sum((explore(variation, seed) for seed in range(FIRST_SEED, FIRST_SEED + PROGRAMS)), Counter())
    print(f"seeds from {FIRST_SEED}: {dict(counts)}")
    assert counts[expected] > 0
    assert counts["blocked"] < max(1, counts["deploys"])


# --- planted faults, which the test above must be able to find ---


class CompletionOrderIsLost(Engine):
    def advance(self, blocker=None):
        for key in [blocker.key] if blocker else self.pending.by_key:
            entry = next((entry for entry in self._replay if entry.key == key), None)
            if entry is not None:
                self._replay.remove(entry)
                self._replay.appendleft(entry)
                break
        super().advance(blocker)


class FailuresRunAgain(Engine):
    def _deliver_end(self, entry, outcome, operation):
        if self._state is State.REPLAYING and entry.has_failed:
            self._journal.run_step(operation)
        super()._deliver_end(entry, outcome, operation)


class WritesCommitApart(Recorder):
    def _record(self, entry, operation=None, changes=None):
        if changes:
            changes()
        return super()._record(entry, operation)


class StepsRunBeforeTheCommit(Recorder):
    def _launch_due_steps(self, blocker):
        self._journal.flush = lambda: None
        try:
            super()._launch_due_steps(blocker)
        finally:
            del self._journal.flush


class RacesGoToTheFirstCall(Recorder):
    def _earliest(self, endings):
        return endings[0]


class SuspensionCanBeCaught(Engine):
    def issue(self, operation):
        if self._verdict.state == "waiting" and not self.is_async:
            self._state = State.RECORDING
        super().issue(operation)


class StopIgnoresStepsInFlight(Recorder):
    def _can_interrupt(self, _step, _now_ms):
        return True


class TheFirstEntryHasItsOwnTime(Recorder):
    def begin(self):
        self._is_first = False


class AnAdoptedKeyIsUsedAgain(Pending):
    variation = "loose calls"

    def _reserve(self, _key):
        pass


class ALongerTimerEndsEarly(Engine):
    variation = "deploy"

    def _open_wait(self, start, wait, **_):
        super()._open_wait(start, wait, is_loose=False)


class ARetryRepeatsSuccesses(Remainder):
    variation = "retry"

    def kept_outcome(self, _operation):
        return None


class ARepeatedStepKeepsItsKey(Remainder):
    variation = "cut"

    def _drop(self, entry):
        super()._drop(entry)
        self.repeats.clear()


class AnExpiredTimeoutStands(Remainder):
    variation = "cut"

    def renew_deadline(self, _wait):
        pass


@pytest.mark.parametrize(
    "fault", [it for part in (Engine, Recorder, Pending, Remainder) for it in part.__subclasses__()]
)
def test_a_planted_fault_causes_a_wrong_run(fault, monkeypatch):
    monkeypatch.setattr(_engine, fault.__base__.__name__, fault)
    for seed in range(400):
        try:
            explore(getattr(fault, "variation", "nothing"), seed)
        except Violation as violation:
            if not str(violation).startswith("stuck"):
                return
    pytest.fail("no program has found it")
