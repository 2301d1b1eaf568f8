"""A worker that is about to be stopped suspends its workflows between steps."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from snakepit.worker._workflows import _engine
from tests.support import fake_journal
from tests.support.fake_journal import FakeJournal
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, wait_until
from tests.worker.holding import ADAPTER, holds
from tests.workflows import test_law

TIMEOUT_MS = FOREVER_MS


@pytest.fixture
def journal(node: FakeNode) -> FakeJournal:
    return FakeJournal(node)


@pytest.fixture
def worker(journal: FakeJournal) -> Link:
    return journal.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="4")


def attempt(link: Link, tool: str, **arguments: object) -> int:
    return fake_journal.attempt(link, tool, TIMEOUT_MS, **arguments)


def drain(link: Link, deadline_ms: int) -> None:
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=deadline_ms)))
    # Nothing answers a drain until the calls have ended.
    assert link.beats(5)


def is_due_at_once(link: Link, call: int) -> bool:
    error = link.error(call)
    return (error.postpone, error.suspension.state, error.suspension.wake_ms) == (True, "waiting", 0)


def test_a_workflow_is_suspended_before_its_next_step(worker: Link, tmp_path: Path) -> None:
    first, second = holds(tmp_path, 2)
    call = attempt(worker, "in_order", gates=[first.path, second.path])
    first.wait()
    drain(worker, TIMEOUT_MS // 2)
    first.open()
    assert is_due_at_once(worker, call)
    assert not second.has_begun


def test_a_step_does_not_begin_if_the_drain_arrives_during_its_commit(
    journal: FakeJournal, worker: Link, tmp_path: Path
) -> None:
    journal.on_append = lambda _: False
    gates = holds(tmp_path, 2)
    calls = [
        attempt(worker, "in_order", gates=[gates[0].path]),
        attempt(worker, "in_parallel", branches=[[gates[1].path]]),
    ]
    wait_until(lambda: len(journal.appends) == 2)
    drain(worker, TIMEOUT_MS // 2)
    for append in journal.appends:
        fake_journal.confirm(worker, append)
    assert all(is_due_at_once(worker, call) for call in calls)
    assert not any(gate.has_begun for gate in gates)


def test_concurrent_steps_end_first(journal: FakeJournal, worker: Link, tmp_path: Path) -> None:
    quick, following, slow = holds(tmp_path, 3)
    call = attempt(worker, "in_parallel", branches=[[quick.path, following.path], [slow.path]])
    quick.wait()
    slow.wait()
    drain(worker, TIMEOUT_MS // 2)
    quick.open()
    wait_until(lambda: len(journal.entries()) == 4)
    slow.open()
    assert is_due_at_once(worker, call)
    assert [it.outcome for it in journal.entries() if it.phase == "end"] == ["ok", "ok"]
    assert not following.has_begun


def test_a_workflow_finishes_if_the_drain_outlasts_its_timeout(worker: Link, tmp_path: Path) -> None:
    first, second = holds(tmp_path, 2)
    call = attempt(worker, "in_order", gates=[first.path, second.path])
    first.wait()
    drain(worker, 2 * TIMEOUT_MS)
    first.open()
    second.open()
    assert worker.value(call) == [worker.hello.pid] * 2


def test_leaving_changes_no_effect_or_result(monkeypatch: pytest.MonkeyPatch) -> None:
    class Engine(_engine.Engine):
        def __init__(self, *arguments):
            checks = iter(range(dice.randrange(1, 4)))
            super().__init__(*arguments, is_leaving=lambda: next(checks, None) is None)

    monkeypatch.setattr(_engine, "Engine", Engine)
    print(f"seeds from {test_law.FIRST_SEED}")
    for seed in range(test_law.FIRST_SEED, test_law.FIRST_SEED + test_law.PROGRAMS):
        dice = random.Random(seed)
        test_law.explore("nothing", seed)
