"""Tests of a workflow's appends and async steps, in a real worker with a fake journal."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from snakepit._transport._methods import REPEAT, REQUEST_ID
from tests.support.fake_journal import FakeJournal, attempt
from tests.support.fake_node import FakeNode, Link


@pytest.fixture
def journal(node: FakeNode) -> Iterator[FakeJournal]:
    with contextlib.closing(FakeJournal(node)) as journal:
        yield journal


# With one slot, the steps' event loop runs on the workflow's own thread.
@pytest.fixture(params=["1", "4"])
def worker(journal: FakeJournal, request: pytest.FixtureRequest) -> Link:
    return journal.start(
        "tests.worker.journal_tools", SNAKEPIT_WORKER_SLOTS=request.param, SNAKEPIT_TRANSPORT="http2"
    )


def test_an_append_is_repeated_if_its_first_response_is_lost(journal: FakeJournal, worker: Link) -> None:
    journal.on_append = lambda _: len(journal.appends) != 2
    assert worker.value(attempt(worker, "two_steps")) == ["a", "b"]

    first, lost, repeated, last = journal.appends
    assert repeated.request == lost.request
    assert repeated.headers[REQUEST_ID] == lost.headers[REQUEST_ID]
    assert len({it.headers[REQUEST_ID] for it in (first, lost, last)}) == 3
    assert [REPEAT in it.headers for it in journal.appends] == [False, False, True, False]
    assert repeated.headers.keys() - lost.headers.keys() == {REPEAT}
    assert last.request.length == lost.request.length + len(lost.request.entries)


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
