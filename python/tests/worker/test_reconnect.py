"""Tests that a worker reconnects after its stream broke, and keeps its calls and unsent results."""

from __future__ import annotations

import asyncio
import time

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from snakepit.worker._wire._outbox import Outbox
from tests.support.fake_node import FakeNode, Link, drain
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate


def _next(node: FakeNode, previous: Link) -> Link:
    link = node.links.get(timeout=WAIT_S)
    link.continue_from(previous)
    return link


def test_running_calls_continue_on_a_new_stream(node: FakeNode, gate: Gate) -> None:
    link, worker = node.start(SNAKEPIT_WORKER_SLOTS="2")
    assert (link.hello.again, list(link.hello.held)) == (False, [])
    finished = link.call("echo", value=1)
    link.value(finished)
    sequences = link.call_many(
        [
            ("hold", {"gate": gate.path}),
            ("hold_async", {"gate": gate.path}),
            ("nap", {"ms": 1, "mark": "queued"}),
        ]
    )
    assert link.runs(2)
    link.hang_up()
    new_link = _next(node, link)
    assert new_link.hello.again
    assert list(new_link.hello.held) == sequences
    assert (new_link.hello.worker_id, new_link.hello.token, new_link.hello.pid) == (
        "w1",
        "secret",
        worker.pid,
    )
    gate.open()
    for sequence in sequences:
        assert new_link.result(sequence).success
    assert finished not in new_link.results
    assert new_link.ask("echo", value=2) == 2
    # The worker reconnects a second time.
    new_link.hang_up()
    third = _next(node, new_link)
    assert list(third.hello.held) == []
    assert third.ask("echo", value=3) == 3
    drain(third)
    assert worker.wait(WAIT_S) == 0


def test_results_are_kept_while_disconnected(node: FakeNode, gate: Gate) -> None:
    link, worker = node.start(SNAKEPIT_WORKER_RECONNECT_MS=str(FOREVER_MS))
    held = link.call("hold", gate=gate.path)
    assert link.runs()
    node.stop_listening()
    gate.open()
    # Enough for the end of the call and for some attempts. On a busy machine, the test only proves less.
    time.sleep(0.4)
    assert worker.poll() is None
    node.listen()
    new_link = _next(node, link)
    assert list(new_link.hello.held) == [held]
    assert new_link.value(held)


def test_a_result_is_kept_if_its_write_finds_the_stream_broken() -> None:
    async def broken(_: wire.FromWorker) -> None:
        raise ConnectionResetError

    async def unsent_after(*items: wire.Result | wire.Chunk) -> list[int]:
        outbox = Outbox(asyncio.get_running_loop(), lambda _: None)
        for item in items:
            outbox.enqueue(item)
        outbox.collect()
        with pytest.raises(ConnectionResetError):
            await outbox.write_all(broken)
        outbox.restart()
        return outbox.unsent()

    assert asyncio.run(unsent_after(wire.Result(sequence=1), wire.Result(sequence=2))) == [1, 2]
    # Without its chunk, the result would end a stream that is not complete.
    assert asyncio.run(unsent_after(wire.Chunk(sequence=1), wire.Result(sequence=1))) == []


def test_reconnecting_has_a_time_limit(node: FakeNode) -> None:
    _, worker = node.start(SNAKEPIT_WORKER_RECONNECT_MS="700")
    start = time.monotonic()
    node.stop_listening()
    assert worker.wait(WAIT_S) == 1
    assert time.monotonic() - start > 0.6
    assert b"did not accept this worker again within 700 ms" in worker.communicate()[1]


def test_refused_worker_does_not_reconnect(node: FakeNode) -> None:
    link, worker = node.start(SNAKEPIT_WORKER_RECONNECT_MS=str(FOREVER_MS))
    node.token = "another"
    link.hang_up()
    assert worker.wait(WAIT_S) == 1
    assert b"wrong token" in worker.communicate()[1]


def test_stream_with_unacknowledged_chunks_is_lost(node: FakeNode, gate: Gate) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="4")
    open_, started = link.call("count", n=50, stream=True), link.call("count_async", n=50, stream=True)
    assert link.wait(lambda: len(link.chunks.get(open_, ())) == len(link.chunks.get(started, ())) == 4)
    # All chunks of the second stream were accepted, and it has no credits left.
    asleep = link.call("count_slowly", gate=gate.path, stream=True)
    assert link.wait(lambda: len(link.chunks.get(asleep, ())) == 1)
    link.send(wire.ToWorker(chunk_credits=wire.ChunkCredits(sequence=asleep, credits=1)))
    link.ask("echo", value=1)
    link.hang_up()
    new_link = _next(node, link)
    assert list(new_link.hello.held) == [asleep]
    gate.open()
    assert new_link.result(asleep).success
    assert [chunk.chunk_id for chunk in new_link.chunks[asleep]] == ["count_slowly-1"]
    # The slots of both streams are free.
    assert len({new_link.value(n) for n in new_link.call_many([("meet", {})] * 3)}) == 3
    assert open_ not in new_link.results
    assert started not in new_link.results


def test_drain_survives_its_stream(node: FakeNode, gate: Gate) -> None:
    link, worker = node.start()
    held, queued = link.call_many([("hold", {"gate": gate.path}), ("echo", {})])
    assert link.runs()
    link.send(wire.ToWorker(drain=wire.Drain(deadline_ms=FOREVER_MS)))
    # The answer shows that the worker has read the request to drain.
    link.cancel(queued)
    link.error(queued)
    link.hang_up()
    new_link = _next(node, link)
    gate.open()
    assert new_link.value(held)
    assert new_link.wait(lambda: new_link.goodbye)
    assert worker.wait(WAIT_S) == 0


def test_reconnecting_to_a_failing_node_has_delays(node: FakeNode) -> None:
    link, worker = node.start()
    start = time.monotonic()
    for _ in range(5):
        link.hang_up()
        link = _next(node, link)
    # Each stream lasts 100 ms, or the worker waits so long after it. The first began before the start.
    assert time.monotonic() - start > 0.35
    assert worker.poll() is None
