"""A fleet's worker takes its free slots to another node, while its earlier calls go on."""

from __future__ import annotations

import signal
import time
from pathlib import Path

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import WAIT_S
from tests.worker.holding import configure, holds, last_heartbeat, start_fleet


@pytest.fixture(autouse=True)
def new_node(node: FakeNode) -> None:
    configure(node)


def next_link(node: FakeNode) -> Link:
    return node.links.get(timeout=WAIT_S)


def stays_away(node: FakeNode) -> bool:
    time.sleep(0.5)
    return node.links.empty()


def reports_slots(link: Link, slots: int) -> bool:
    return link.wait(lambda: last_heartbeat(link).slots == slots)


def send_exit(link: Link, *, immediately: bool = False) -> None:
    link.send(wire.ToWorker(exit=wire.Exit(reason="it is stuck", immediately=immediately)))
    drain(link)


def answer_draining(link: Link) -> None:
    assert link.wait(lambda: any(it.HasField("draining") for it in link.messages))
    drain(link)


@pytest.mark.parametrize("tool", ["hold", "hold_async"])
@pytest.mark.parametrize("end", [drain, Link.hang_up])
def test_each_slot_moves_as_soon_as_it_is_free(node: FakeNode, tmp_path: Path, end, tool: str) -> None:
    old, _ = start_fleet(node, tmp_path, "slots = 3")
    first, second, *later = holds(tmp_path, 5)
    calls = [first.start(old), second.start(old)]
    end(old)
    new = next_link(node)
    assert (new.hello.revision, new.hello.slots, new.hello.credits) == (6, 1, old.hello.credits)
    new.call_many([(tool, {"gate": it.path}) for it in later])
    for slots, earlier in enumerate((first, second), 1):
        later[slots - 1].wait()
        assert stays_away(node)
        assert not later[slots].has_begun
        earlier.open()
        assert reports_slots(new, slots + 1)
    later[2].wait()
    if end is drain:
        assert old.wait(lambda: old.goodbye)
        assert all(old.result(it).success for it in calls)


def test_a_worker_connects_once_it_has_a_free_slot(node: FakeNode, tmp_path: Path) -> None:
    old, _ = start_fleet(node, tmp_path, "slots = 2")
    first, second, third = holds(tmp_path, 3)
    first.start(old)
    second.start(old)
    drain(old)
    assert stays_away(node)
    first.open()
    third.start(middle := next_link(node))
    drain(middle)
    assert stays_away(node)
    third.open()
    new = next_link(node)
    assert (middle.hello.slots, new.hello.slots) == (1, 1)
    second.open()
    assert reports_slots(new, 2)


@pytest.mark.parametrize(("concurrency", "tool"), [("thread", "hold_thread"), ("asyncio", "hold")])
def test_streams_share_the_single_thread(node: FakeNode, tmp_path: Path, concurrency: str, tool: str) -> None:
    old, _ = start_fleet(node, tmp_path, f'slots = 4\nconcurrency = "{concurrency}"')
    first, second, long = holds(tmp_path, 3)
    earlier = first.start(old, tool)
    long.start(old, "hold_async")
    drain(old)
    new = next_link(node)
    later = new.call(tool, gate=second.path)
    assert new.wait(lambda: tool in last_heartbeat(new).blocked_tools)
    assert stays_away(node)
    assert not second.has_begun
    first.open()
    second.open()
    assert new.value(later) == old.value(earlier)
    assert new.wait(lambda: not last_heartbeat(new).blocked_tools)


def test_a_stuck_call_ends_an_otherwise_idle_worker(node: FakeNode, tmp_path: Path) -> None:
    configure(node, cancel_grace_ms=300)
    old, worker = start_fleet(node, tmp_path, "slots = 3")
    holds(tmp_path, 1)[0].start(old)
    old.hang_up()
    assert worker.wait(WAIT_S) == 1


def test_a_stuck_call_waits_for_the_work_of_other_streams(node: FakeNode, tmp_path: Path) -> None:
    configure(node, cancel_grace_ms=300)
    old, worker = start_fleet(node, tmp_path, "slots = 3")
    stuck, healthy = holds(tmp_path, 2)
    stuck.start(old)
    drain(old)
    call = healthy.start(new := next_link(node))
    old.hang_up()
    assert new.wait(lambda: last_heartbeat(new).is_stuck)
    assert new.ask("pid") == worker.pid
    send_exit(new)
    healthy.open()
    assert (new.result(call).success, worker.wait(WAIT_S), new.goodbye) == (True, 1, True)
    assert node.links.empty()


def test_an_immediate_exit_spares_the_work_of_other_streams(node: FakeNode, tmp_path: Path) -> None:
    old, worker = start_fleet(node, tmp_path, "slots = 3")
    healthy, stuck = holds(tmp_path, 2)
    call = healthy.start(old)
    drain(old)
    stuck.start(middle := next_link(node))
    send_exit(middle, immediately=True)
    new = next_link(node)
    assert new.ask("pid") == worker.pid
    # This node would retire the worker at once.
    assert (new.hello.slots, last_heartbeat(new).is_stuck) == (1, False)
    healthy.open()
    assert (old.result(call).success, worker.wait(WAIT_S), new.goodbye) == (True, 1, True)


@pytest.mark.parametrize(("cause", "code"), [("signal", 0), ("exit", 1)])
def test_all_streams_drain_before_an_exit(node: FakeNode, tmp_path: Path, cause: str, code: int) -> None:
    old, worker = start_fleet(node, tmp_path, "slots = 3")
    first, second = holds(tmp_path, 2)
    earlier = first.start(old)
    drain(old)
    later = second.start(new := next_link(node))
    if cause == "signal":
        worker.send_signal(signal.SIGTERM)
    else:
        send_exit(old)
    answer_draining(new)
    second.open()
    assert new.wait(lambda: new.goodbye)
    assert stays_away(node)
    first.open()
    assert (old.result(earlier).success, new.result(later).success) == (True, True)
    assert worker.wait(WAIT_S) == code


def test_a_refusal_lets_earlier_calls_finish(node: FakeNode, tmp_path: Path) -> None:
    old, worker = start_fleet(node, tmp_path, "slots = 3")
    [earlier] = holds(tmp_path, 1)
    call = earlier.start(old)
    node.token = "another"
    drain(old)
    answer_draining(old)
    earlier.open()
    assert (old.result(call).success, worker.wait(WAIT_S)) == (True, 2)
