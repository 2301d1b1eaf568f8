"""A worker whose thread reads the stream while its tools are quick: `snakepit.worker._scheduling._inline`.

Its answers must be the same as without this optimisation.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, wait_until


@pytest.fixture(params=["inline calls", "no inline calls"])
def node(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    if request.param == "no inline calls":
        monkeypatch.setenv("SNAKEPIT_INLINE_CALLS", "0")
    node = FakeNode()
    yield node
    node.close()


def quick(node: FakeNode) -> Link:
    """A worker with one slot that has just run several quick calls."""
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="1", SNAKEPIT_WORKER_CREDITS="64")
    for number in range(50):
        assert link.ask("echo", value=number) == number
    return link


def test_all_calls_run_in_one_thread(node: FakeNode) -> None:
    link = quick(node)
    threads = set()
    for _ in range(3):
        threads.add(link.ask("where", ms=0))
        threads.add(link.ask("nap", ms=30))
        for number in range(20):
            assert link.ask("echo", value=number) == number
    assert threads == {"MainThread"}


def test_batches_are_answered_in_order(node: FakeNode) -> None:
    link = quick(node)
    for _ in range(20):
        sequences = link.call_many([("echo", {"value": number}) for number in range(60)])
        assert [link.value(sequence) for sequence in sequences] == list(range(60))
    answered = [result.sequence for message in link.messages for result in message.results.results]
    assert answered == sorted(answered)


def test_single_calls_are_answered_in_order(node: FakeNode) -> None:
    link = quick(node)
    for _ in range(20):
        # The thread receives one message, several, or a part of one.
        sequences = [link.call("echo", value="x" * (number * 500)) for number in range(30)]
        assert [link.value(sequence) for sequence in sequences] == ["x" * (n * 500) for n in range(30)]
    answered = [result.sequence for message in link.messages for result in message.results.results]
    assert answered == sorted(answered)


def test_a_single_call_does_not_overtake_a_batch(node: FakeNode) -> None:
    link, (worker,) = quick(node), node.workers
    # The pauses let the worker become idle, and then read both messages at once.
    time.sleep(0.2)
    worker.send_signal(signal.SIGSTOP)
    sequences = [*link.call_many([("echo", {})] * 2), link.call("echo")]
    time.sleep(0.2)
    worker.send_signal(signal.SIGCONT)
    assert all(link.result(sequence).success for sequence in sequences)
    assert list(link.results)[-3:] == sequences


def test_slow_calls_are_answered_in_order_and_free_their_credits(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="1", SNAKEPIT_WORKER_CREDITS="4")
    calls: list[tuple[str, dict[str, Any]]] = [("echo", {"value": 1}), ("nap", {"ms": 2})]
    for _ in range(20):
        assert all(link.result(sequence).success for sequence in link.call_many(calls * 2))
    answered = [result.sequence for message in link.messages for result in message.results.results]
    assert answered == sorted(set(answered))
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    assert link.wait(lambda: link.goodbye)


def test_several_slots_answer_each_call_once_and_free_their_credits(node: FakeNode) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="4", SNAKEPIT_WORKER_CREDITS="4")
    calls: list[tuple[str, dict[str, Any]]] = [("echo", {"value": 1}), ("nap", {"ms": 1})] * 2
    for _ in range(20):
        for batch in (calls[:1], calls, [*calls[:3], ("nap_async", {"ms": 1})]):
            assert all(link.result(sequence).success for sequence in link.call_many(batch))
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    assert link.wait(lambda: link.goodbye)
    answered = [result.sequence for message in link.messages for result in message.results.results]
    assert sorted(answered) == list(range(1, 181))


def quick_until_now(node: FakeNode, gate: Gate) -> Link:
    """A worker that knows `hold` as a quick tool. Its next call waits for the gate."""
    link = quick(node)
    gate.open()
    for _ in range(10):
        link.ask("hold", gate=gate.path)
    gate.close()
    return link


def test_messages_are_read_during_an_unexpectedly_slow_call(node: FakeNode, gate: Gate) -> None:
    link = quick_until_now(node, gate)
    slow = link.call("hold", gate=gate.path)
    assert link.runs()
    next_call = link.call("echo", value=1)
    link.cancel(next_call)
    assert link.error(next_call).type == "Cancelled"
    assert slow not in link.results
    async_call = link.call("nap_async", ms=0)
    gate.open()
    assert link.value(async_call) == 0
    assert link.value(slow) == "MainThread"


def test_results_are_sent_before_a_slow_call_ends(node: FakeNode, gate: Gate) -> None:
    link = quick_until_now(node, gate)
    calls: list[tuple[str, dict[str, Any]]] = [("echo", {"value": 1}), ("hold", {"gate": gate.path})]
    first, slow, last = link.call_many([*calls, ("echo", {"value": 2})])
    assert link.value(first) == 1
    assert slow not in link.results
    gate.open()
    assert link.value(last) == 2


def test_results_are_not_held_back_if_a_recall_comes_with_their_calls(node: FakeNode, gate: Gate) -> None:
    link, (worker,) = quick_until_now(node, gate), node.workers
    # The pauses let the worker become idle, and then read all messages at once.
    time.sleep(0.2)
    worker.send_signal(signal.SIGSTOP)
    calls: list[tuple[str, dict[str, Any]]] = [("echo", {"value": 1}), ("hold", {"gate": gate.path})]
    first, slow = link.call_many(calls)
    link.cancel(first - 1, unless_begun=True)
    time.sleep(0.2)
    worker.send_signal(signal.SIGCONT)
    assert link.value(first) == 1
    assert slow not in link.results


def test_results_are_not_held_back_after_a_slow_call(node: FakeNode, gate: Gate) -> None:
    link = quick_until_now(node, gate)
    link.ask("nap", ms=30)
    first, slow = link.call_many([("echo", {"value": 1}), ("hold", {"gate": gate.path})])
    assert link.value(first) == 1
    assert slow not in link.results
    gate.open()
    assert link.result(slow).success


def test_other_calls_use_the_loop(node: FakeNode) -> None:
    link = quick(node)
    streamed = link.call("count", stream=True, n=3)
    assert link.result(streamed).success
    assert len(link.chunks[streamed]) == 3
    assert link.error(link.call("no_such_tool")).type == "ToolNotFound"
    mixed = link.call_many([("echo", {"value": 1}), ("nap_async", {"ms": 1}), ("echo", {"value": 2})])
    assert [link.result(sequence).success for sequence in mixed] == [True] * 3
    expired = link.call("echo", deadline_ms=1, value=5)
    assert link.result(expired).error.type in ("", "DeadlineExceeded")


def test_heartbeats_and_drain(node: FakeNode) -> None:
    link = quick(node)
    beats = link.heartbeats
    ends = time.monotonic() + WAIT_S
    # Without a pause, because the heartbeats must come while calls keep the thread busy.
    while link.heartbeats < beats + 2:
        assert time.monotonic() < ends
        link.ask("echo", value=1)
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    assert link.wait(lambda: link.goodbye)


@pytest.mark.parametrize("thread_is_late", [False, True])
def test_worker_reconnects(node: FakeNode, gate: Gate, tmp_path: Path, thread_is_late: bool) -> None:
    link, (worker,) = quick(node), node.workers
    if thread_is_late:
        # As on a busy machine, the thread's wait for the old stream outlasts that stream.
        entered = tmp_path / "entered"
        link.ask("hold_on_signal", gate=gate.path, entered=str(entered))
        for _ in range(20):
            link.ask("echo")
        assert link.beats(2)
        worker.send_signal(signal.SIGUSR1)
        wait_until(entered.exists)
    link.hang_up()
    new_link = node.links.get(timeout=WAIT_S)
    new_link.continue_from(link)
    new_link.synchronize()
    waiting = new_link.call("echo", value="waiting")
    new_link.synchronize()
    gate.open()
    assert new_link.value(waiting) == "waiting"
    for number in range(50):
        assert new_link.ask("echo", value=number) == number
