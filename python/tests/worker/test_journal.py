"""Tests of a workflow's appends and async steps, in a real worker with a fake journal."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest
from grpc import StatusCode

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_journal import FakeJournal, attempt, confirm, entries_of, reject
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

ADAPTER = "tests.worker.journal_tools"


@pytest.fixture
def journal(node: FakeNode) -> FakeJournal:
    return FakeJournal(node)


# With one slot, the steps' event loop runs on the workflow's own thread.
@pytest.fixture(params=["1", "4"])
def worker(journal: FakeJournal, request: pytest.FixtureRequest) -> Link:
    return journal.start(ADAPTER, SNAKEPIT_WORKER_SLOTS=request.param, SNAKEPIT_WORKER_RECONNECT_MS="60000")


def held(journal: FakeJournal, count: int) -> wire.Append:
    """The append with this number, once it has arrived."""
    wait_until(lambda: len(journal.appends) >= count)
    return journal.appends[count - 1]


def is_resend_of(resent: wire.Append, first: wire.Append) -> bool:
    marked = wire.Append(is_resend=True)
    marked.MergeFrom(first)
    return resent == marked


BOTH_KINDS = pytest.mark.parametrize("tool", ["marks", "marks_async"])


@BOTH_KINDS
def test_a_step_runs_only_after_its_start_and_all_earlier_ends_are_confirmed(
    journal: FakeJournal, worker: Link, tool: str, tmp_path: Path
) -> None:
    journal.on_append = lambda _: False
    call = attempt(worker, tool, folder=str(tmp_path), names=["a", "b"])
    for count, ran in enumerate((set(), {"a"}, {"a", "b"}), 1):
        append = held(journal, count)
        assert worker.beats(2)
        assert (set(os.listdir(tmp_path)), len(journal.appends)) == (ran, count)
        assert call not in worker.results
        confirm(worker, append)
    assert worker.value(call) == ["a", "b"]
    assert [len(entries_of(it)) for it in journal.appends] == [1, 2, 1]


@BOTH_KINDS
@pytest.mark.parametrize(
    ("code", "state"), [(StatusCode.INVALID_ARGUMENT, "blocked"), (StatusCode.ABORTED, "waiting")]
)
def test_a_step_whose_start_is_rejected_does_not_run(
    journal: FakeJournal, worker: Link, tool: str, tmp_path: Path, *, code: StatusCode, state: str
) -> None:
    journal.on_append = lambda append: bool(reject(worker, append, code))
    error = worker.error(attempt(worker, tool, folder=str(tmp_path), names=["a"]))
    assert (error.suspension.state, os.listdir(tmp_path)) == (state, [])


@BOTH_KINDS
def test_an_end_survives_an_invalid_entry_in_its_append(
    journal: FakeJournal, worker: Link, tool: str, tmp_path: Path
) -> None:
    def is_valid(append: wire.Append) -> bool:
        if len(journal.appends) > 1 and entries_of(append)[-1].phase == "start":
            reject(worker, append, StatusCode.INVALID_ARGUMENT)
            return False
        return True

    journal.on_append = is_valid
    error = worker.error(attempt(worker, tool, folder=str(tmp_path), names=["a", "b"]))
    assert (error.suspension.state, os.listdir(tmp_path)) == ("blocked", ["a"])
    phases = [[entry.phase for entry in entries_of(it)] for it in journal.appends]
    assert phases == [["start"], ["end", "start"], ["end"], ["start"]]


@BOTH_KINDS
def test_a_cancelled_attempt_starts_no_step(
    journal: FakeJournal, worker: Link, tool: str, tmp_path: Path
) -> None:
    journal.on_append = lambda _: False
    call = attempt(worker, tool, folder=str(tmp_path), names=["a"])
    append = held(journal, 1)
    worker.cancel(call)
    confirm(worker, append)
    assert (worker.error(call).type, os.listdir(tmp_path)) == ("Cancelled", [])


def test_a_cancel_wakes_an_attempt_that_waits_for_its_step(worker: Link, tmp_path: Path) -> None:
    call = attempt(worker, "hanging", folder=str(tmp_path))
    wait_until(lambda: os.listdir(tmp_path))
    worker.cancel(call)
    assert worker.error(call).type == "Cancelled"


def test_a_failed_append_wakes_an_attempt_that_waits_for_another_step(
    journal: FakeJournal, worker: Link, tmp_path: Path
) -> None:
    journal.on_append = lambda append: entries_of(append)[0].phase == "start"
    call = attempt(worker, "end_beside_a_hanging_step", folder=str(tmp_path))
    wait_until(lambda: journal.appends and entries_of(journal.appends[-1])[0].phase == "end")
    assert worker.beats(2)
    reject(worker, journal.appends[-1], StatusCode.ABORTED)
    assert worker.error(call).suspension.state == "waiting"


def test_an_append_is_resent_unchanged_after_a_transient_error(journal: FakeJournal, worker: Link) -> None:
    journal.on_append = lambda _: len(journal.appends) != 2
    call = attempt(worker, "two_steps")
    reject(worker, held(journal, 2), StatusCode.UNAVAILABLE, done="maybe")
    assert worker.value(call) == ["a", "b"]
    _, lost, resent, _ = journal.appends
    assert is_resend_of(resent, lost)


def test_an_append_is_resent_on_a_new_stream(node: FakeNode, journal: FakeJournal, worker: Link) -> None:
    journal.on_append = lambda _: len(journal.appends) != 2
    call = attempt(worker, "two_steps")
    lost = held(journal, 2)
    worker.hang_up()
    assert node.links.get(timeout=WAIT_S).value(call) == ["a", "b"]
    assert is_resend_of(journal.appends[2], lost)
    assert len(journal.appends) == 4


def test_a_rejected_resend_is_an_unknown_outcome(journal: FakeJournal, worker: Link) -> None:
    journal.on_append = lambda _: False
    call = attempt(worker, "write")
    reject(worker, held(journal, 1), StatusCode.UNAVAILABLE, done="maybe")
    reject(worker, held(journal, 2), StatusCode.FAILED_PRECONDITION)
    assert "interrupted by Refused" in worker.error(call).message
    assert len(journal.appends) == 2


def test_only_the_starts_and_ends_of_steps_have_no_id(journal: FakeJournal, worker: Link) -> None:
    worker.value(attempt(worker, "two_steps"))
    assert [it.request_id for it in journal.appends] == [""] * 3
    journal.appends.clear()
    journal.on_append = lambda append: bool(reject(worker, append, StatusCode.ABORTED))
    for tool in ("write", "sleep"):
        worker.error(attempt(worker, tool))
    ids = [it.request_id for it in journal.appends]
    assert all(ids)
    assert len(set(ids)) == len(ids)


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_jobs_can_hold_a_lock_around_a_sync_step(journal: FakeJournal, kind: str) -> None:
    worker = journal.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="4")
    calls = [attempt(worker, "locked", kind=kind) for _ in range(4)]
    assert [worker.value(call) for call in calls] == [[1] * 5] * 4


def test_a_function_that_blocks_holds_up_no_other_job(journal: FakeJournal, tmp_path: Path) -> None:
    worker = journal.start(ADAPTER, SNAKEPIT_WORKER_SLOTS="8")
    blocked = [attempt(worker, "block", seconds=seconds) for seconds in (0.5, FOREVER_MS / 1000)]
    # The end of each one's first step is committed meanwhile.
    wait_until(lambda: len(journal.entries()) >= 4)
    names = [[f"{job}-{step}" for step in range(5)] for job in range(4)]
    calls = [attempt(worker, "marks_async", folder=str(tmp_path), names=it) for it in names]
    assert [worker.value(call) for call in calls] == names
    worker.value(blocked[0])
    assert blocked[1] not in worker.results
    assert {entry.outcome for entry in journal.entries()} == {"", "ok"}


def test_each_step_ends_once_whenever_it_is_cancelled(journal: FakeJournal, worker: Link) -> None:
    worker.value(attempt(worker, "cancel_around_the_end", count=40))
    entries = journal.entries()
    starts = [number for number, entry in enumerate(entries, 1) if entry.phase == "start"]
    assert len(starts) == 80
    assert sorted(entry.start for entry in entries if entry.phase == "end") == starts
    assert {entry.outcome for entry in entries if entry.phase == "end"} <= {"ok", "cancelled"}


def test_a_step_that_survives_its_cancellation_has_succeeded(journal: FakeJournal, worker: Link) -> None:
    assert worker.value(attempt(worker, "cancel_a_survivor")) is True
    ends = [(entry.operation, entry.outcome) for entry in journal.entries() if entry.phase == "end"]
    assert ends == [("spin", "ok"), ("survive", "ok")]


def test_a_pending_cancellation_replaces_a_steps_result(journal: FakeJournal, worker: Link) -> None:
    assert "interrupted by CancelledError" in worker.error(attempt(worker, "return_while_cancelled")).message
    assert [entry.phase for entry in journal.entries()] == ["start"]


def test_cyclic_values_are_rejected(journal: FakeJournal, worker: Link) -> None:
    assert "contains itself" in worker.error(attempt(worker, "cyclic", place="argument")).message
    assert not journal.appends
    assert "its result can't be stored" in worker.error(attempt(worker, "cyclic", place="result")).message
    assert journal.entries()[-1].outcome == "unstorable"


@pytest.mark.parametrize(("tool", "bytecodes_max"), [("sync_steps", 3400), ("async_steps", 3900)])
def test_a_step_runs_few_bytecodes(journal: FakeJournal, tool: str, bytecodes_max: int) -> None:
    """The limits are for Python 3.11, which needs the most."""
    worker = journal.start("tests.worker.counting_tools", SNAKEPIT_WORKER_SLOTS="4")
    assert bytecodes_max / 2 < worker.value(attempt(worker, tool)) <= bytecodes_max


def test_an_append_that_exceeds_a_message_blocks_its_job_and_is_not_sent() -> None:
    with contextlib.closing(FakeNode(message_bytes_max=64 << 10)) as node:
        journal = FakeJournal(node)
        worker = journal.start(ADAPTER)
        error = worker.error(attempt(worker, "large_result", size=100_000))
        assert error.suspension.state == "blocked"
        assert "the limit of a message is 65536" in error.message
        assert [it.phase for it in journal.entries()] == ["start"]
        assert worker.value(attempt(worker, "large_result", size=10)) == 10
