"""Tests of deadlines, cancellation and draining."""

from __future__ import annotations

import signal
import time

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, growing_limits, wait_until


def _expire_in_the_queue(link: Link, gate: Gate) -> int:
    """A call whose deadline has passed while another one had the only slot."""
    link.call("hold", gate=gate.path)
    queued = link.call("nap", ms=0, mark="late", deadline_ms=20)
    link.synchronize()
    time.sleep(0.03)
    gate.open()
    return queued


def test_async_tool_is_cancelled(link: Link) -> None:
    nap = link.call("nap_async", ms=FOREVER_MS)
    link.wait(lambda: any(m.heartbeat.running for m in link.messages))
    link.cancel(nap)
    error = link.error(nap)
    assert (error.type, error.message) == ("Cancelled", "not wanted")


def test_waiting_call_is_cancelled(link: Link, gate: Gate) -> None:
    first, second = link.call_many(
        [("hold", {"gate": gate.path, "mark": "a"}), ("nap", {"ms": 0, "mark": "b"})]
    )
    link.cancel(second)
    assert link.error(second).type == "Cancelled"
    assert first not in link.results
    gate.open()
    link.value(first)
    assert link.ask("ran") == ["a"]


def test_running_sync_tool_is_not_cancelled(link: Link, gate: Gate) -> None:
    held = link.call("hold", gate=gate.path)
    assert link.runs()
    link.cancel(held)
    link.synchronize()
    gate.open()
    assert link.value(held)


@pytest.mark.parametrize("slots", ["1", "2"])
@pytest.mark.parametrize("concurrency", ["thread", "asyncio"])
def test_only_calls_that_have_not_begun_are_returned(
    node: FakeNode, gate: Gate, slots: str, concurrency: str
) -> None:
    settings = {"SNAKEPIT_WORKER_SLOTS": slots, "SNAKEPIT_WORKER_CONCURRENCY": concurrency}
    link, _ = node.start(**settings)
    calls = link.call_many([("hold_async", {"gate": gate.path})] * 5)
    assert link.wait(lambda: any(m.heartbeat.running == int(slots) for m in link.messages))
    link.cancel(*calls, unless_begun=True)
    begun, returned = calls[: int(slots)], calls[int(slots) :]
    for call in returned:
        assert link.error(call).type == "Cancelled"
        assert link.results[call].not_begun
    gate.open()
    assert all(link.value(call) for call in begun)


def test_async_tool_is_cancelled_only_once(node: FakeNode, gate: Gate) -> None:
    # At a deadline, both the worker and the node stop the call. The tool still cleans up.
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="2")

    def cleans_up(call: int) -> bool:
        wait_until(lambda: link.ask("ran") or call in link.results)
        return call not in link.results

    calls = (link.call("clean_up", gate=gate.path, deadline_ms=int(1000 * s)) for s in growing_limits(0.1))
    call = next(filter(cleans_up, calls))
    link.cancel(call)
    link.synchronize()
    # The loop of the tools takes this call after a cancellation.
    link.ask("nap_async", ms=0)
    gate.open()
    assert link.error(call).type == "DeadlineExceeded"
    assert link.ask("ran") == ["cancelled", "cleaned up"]


def test_results_say_whether_a_tool_has_begun_and_who_has_ended_it(link: Link, gate: Gate) -> None:
    def stop(call: int) -> tuple[bool, bool]:
        link.error(call)
        return link.results[call].deadline_passed, link.results[call].not_begun

    for limit_s in growing_limits(0.1):
        deadline_passed, not_begun = stop(
            link.call("nap_async", ms=FOREVER_MS, deadline_ms=int(1000 * limit_s))
        )
        assert deadline_passed
        if not not_begun:
            break
    assert stop(_expire_in_the_queue(link, gate)) == (True, True)
    own_error = link.call("exceed")
    assert link.error(own_error).type == "DeadlineExceeded"
    assert stop(own_error) == (False, False)


def test_cancelling_an_unknown_call_does_nothing(link: Link) -> None:
    link.cancel(99)
    assert link.ask("echo", value=1) == 1


def test_deadlines(link: Link, gate: Gate) -> None:
    expired = link.call("nap_async", ms=FOREVER_MS, deadline_ms=50)
    assert link.error(expired).type == "DeadlineExceeded"
    # A call whose deadline passes while it waits in the queue does not run.
    assert link.error(_expire_in_the_queue(link, gate)).type == "DeadlineExceeded"
    assert "late" not in link.ask("ran")


def test_drain_finishes_accepted_calls(node: FakeNode) -> None:
    link, worker = node.start()
    sequences = link.call_many([("nap", {"ms": 200}), ("nap_async", {"ms": 200}), ("echo", {"value": 3})])
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    late_call = link.call("echo", value=4)
    assert link.wait(lambda: link.goodbye)
    assert all(sequence in link.results for sequence in sequences)
    assert late_call not in link.results
    link.hang_up()
    assert worker.wait(WAIT_S) == 0


def test_drain_without_work(node: FakeNode) -> None:
    link, worker = node.start()
    link.send(wire.ToWorker(drain=wire.Drain()))
    assert link.wait(lambda: link.goodbye)
    # The worker ends, even if the node does not end the stream.
    assert worker.wait(WAIT_S) == 0


def test_drain_ends_at_its_deadline(node: FakeNode) -> None:
    link, worker = node.start()
    link.call("nap", ms=FOREVER_MS)
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=200)))
    assert worker.wait(WAIT_S) == 1
    assert not link.goodbye


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signals_end_the_worker(node: FakeNode, number: signal.Signals) -> None:
    link, worker = node.start()
    assert link.ask("echo", value=1) == 1
    worker.send_signal(number)
    assert worker.wait(WAIT_S) == -number
