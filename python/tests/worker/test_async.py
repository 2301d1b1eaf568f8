"""Tests of async tools, which have their own event loop, and of a pool's `concurrency`."""

from __future__ import annotations

import sys
import time

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, wait_until


def test_blocked_loop_does_not_block_the_worker(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="3")
    block = link.call("block_async", gate=gate.path)
    # Sync calls are answered, and calls that have not started are cancelled.
    wait_until(lambda: "blocks" in link.ask("ran"))
    link.call_many([("hold", {"gate": gate.path})] * 2)
    queued = link.call("echo", value=2)
    link.cancel(queued)
    assert link.error(queued).type == "Cancelled"
    assert link.beats(5)
    assert block not in link.results
    gate.open()
    assert link.value(block)


def test_call_that_blocks_the_loop_beyond_its_deadline_is_answered(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="3")
    expired = link.call("block_async", gate=gate.path, deadline_ms=100)
    link.synchronize()
    time.sleep(0.11)
    gate.open()
    link.result(expired)


def test_immediately_cancelled_async_call_is_answered(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="50", SNAKEPIT_WORKER_CREDITS="100")
    for _ in range(10):
        sequences = link.call_many([("nap_async", {"ms": FOREVER_MS})] * 5)
        link.cancel(*sequences)
        assert {link.error(sequence).type for sequence in sequences} == {"Cancelled"}


def test_async_calls_wait_for_slots(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="2")
    held = link.call_many([("hold_async", {"gate": gate.path})] * 2)
    naps = link.call_many([("nap_async", {"ms": 0})] * 3)
    expired = link.call("nap_async", ms=0, deadline_ms=20)
    sync_call = link.call("nap", ms=0)
    assert link.runs(2)
    # Calls that wait for a slot can expire and be cancelled, although the loop already has them.
    assert link.error(expired).type == "DeadlineExceeded"
    link.cancel(naps[2])
    assert link.error(naps[2]).type == "Cancelled"
    assert not any(n in link.results for n in (*held, *naps[:2], sync_call))
    gate.open()
    assert all(link.result(n).success for n in (*held, *naps[:2], sync_call))


def test_async_tools_share_a_separate_loop(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="2")
    names = {link.ask("thread_async") for _ in range(3)}
    assert names == {"snakepit-async"}


def test_concurrency_asyncio(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="4", SNAKEPIT_WORKER_CONCURRENCY="asyncio")
    assert (link.hello.concurrency, link.hello.slots, link.hello.gil) == ("asyncio", 4, True)
    held = link.call_many([("hold_async", {"gate": gate.path})] * 4)
    fifth = link.call("nap_async", ms=0)
    assert link.runs(4)
    # All slots are occupied, but sync tools have a separate thread.
    names = {link.value(n) for n in link.call_many([("nap", {"ms": 20})] * 3)}
    assert len(names) == 1
    assert not any(n in link.results for n in (*held, fifth))
    gate.open()
    assert all(link.result(n).success for n in (*held, fifth))


@pytest.mark.parametrize(
    ("settings", "concurrency"),
    [
        ({}, "process"),
        ({"SNAKEPIT_WORKER_SLOTS": "2"}, "thread"),
        ({"SNAKEPIT_WORKER_CONCURRENCY": "process"}, "process"),
        ({"SNAKEPIT_WORKER_CONCURRENCY": "thread", "SNAKEPIT_WORKER_SLOTS": "2"}, "thread"),
    ],
)
def test_hello_contains_the_concurrency(node: FakeNode, settings: dict[str, str], concurrency: str) -> None:
    assert node.start(**settings)[0].hello.concurrency == concurrency


@pytest.mark.parametrize(
    ("adapter", "concurrency", "slots", "complaint"),
    [
        ("tests.support.tools", "process", "2", b"'process', which allows one slot"),
        ("tests.support.tools", "fibres", "1", b"'fibres'; it must be one of process, thread, asyncio"),
        ("tests.support.adapters.Unsafe", "thread", "2", b"has __thread_safe__ = False"),
        ("tests.support.adapters.Plain", "thread", "2", b"does not declare __thread_safe__ = True"),
    ],
)
def test_adapters_for_other_concurrencies_are_refused(
    node: FakeNode, adapter: str, concurrency: str, slots: str, complaint: bytes
) -> None:
    worker = node.spawn(adapter, SNAKEPIT_WORKER_CONCURRENCY=concurrency, SNAKEPIT_WORKER_SLOTS=slots)
    _, err = worker.communicate(timeout=WAIT_S)
    assert worker.returncode == 2
    assert complaint in err


def test_thread_safe_adapter_runs_on_threads(node: FakeNode) -> None:
    settings = {"SNAKEPIT_WORKER_CONCURRENCY": "thread", "SNAKEPIT_WORKER_SLOTS": "2"}
    link, _ = node.start("tests.support.adapters.SafePlain", **settings)
    assert link.hello.concurrency == "thread"
    unsafe, _ = node.start("tests.support.adapters.Unsafe", SNAKEPIT_WORKER_CONCURRENCY="asyncio")
    assert unsafe.ask("one") == 1


def test_async_hooks_run_on_the_tools_loop(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.Hooked")
    assert link.ask("threads") == ["MainThread"]
    per_worker, _ = node.start("tests.support.adapters.Hooked", SNAKEPIT_WORKER_INSTANCE="worker")
    assert per_worker.ask("threads") == ["MainThread"]


def _has_chunks(link: Link, stream: int, count: int) -> bool:
    return link.wait(lambda: len(link.chunks.get(stream, [])) == count)


def test_credits_reach_the_tools_loop(link: Link) -> None:
    stream = link.call("count_async", n=500, stream=True)
    for credits in range(4, 500, 31):
        assert _has_chunks(link, stream, credits)
        link.send(wire.ToWorker(chunk_credits=wire.ChunkCredits(sequence=stream, credits=31)))
    assert link.result(stream).success
    assert len(link.chunks[stream]) == 500


@pytest.mark.parametrize("slots", ["1", "2"])
def test_errors_do_not_show_the_runtime(node: FakeNode, slots: str) -> None:
    link, _ = node.start("tests.support.adapters.Exceptions", SNAKEPIT_WORKER_SLOTS=slots)
    for _ in range(2):
        assert link.ask("none_is_active")
        assert link.ask("none_is_active_async")
    start, *others = link.error(link.call("find_city")).traceback.splitlines()
    assert start == "Traceback (most recent call last):"
    assert "in find_city" in others[0]
    assert others[-1] == "LookupError: no such city"


def test_stop_iteration_in_a_thread_ends_the_call(node: FakeNode) -> None:
    link, _ = node.start("tests.support.adapters.Exceptions")
    error = link.error(link.call("find_in_thread"))
    assert error.type == "RuntimeError"
    assert "StopIteration" in error.traceback
    assert "snakepit/worker" not in error.traceback


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="event loop policies are deprecated")
@pytest.mark.parametrize("slots", ["1", "4"])
def test_an_adapter_can_choose_its_event_loop(node: FakeNode, slots: str) -> None:
    link, _ = node.start("tests.worker.loop_tools", SNAKEPIT_WORKER_SLOTS=slots)
    assert link.ask("loop_class") == "ChosenLoop"
