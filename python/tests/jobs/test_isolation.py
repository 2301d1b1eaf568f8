"""A bad job or an impatient caller hurts nobody else. The pool's model test covers the combinations."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from snakepit import CallOptions, Client, Session, errors
from tests.jobs import isolation_tools, new_tools, old_tools
from tests.jobs.nodes import POOL, Nodes, pool_of, running, state_at_end
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

pytestmark = needs_nodes
THREADS = {"concurrency": "thread", "slots": 16, "breaker_failures": 5}


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    """A new node for each test, because most of them leave workers that are being replaced."""
    with running(1, isolation_tools, 1, **THREADS) as nodes:
        yield nodes


def workers(client: Client) -> int:
    return sum(worker.pool == POOL for worker in client.workers())


def test_only_the_job_that_crashes_a_shared_worker_fails(client: Client, outside: Outside) -> None:
    healthy = [
        client.submit("hold", outside=outside.path, text=f"healthy {number}", idempotent=True)
        for number in range(8)
    ]
    guilty = client.submit("crash", outside=outside.path, neighbours=8, idempotent=True)
    # The last suspect waits until the extra worker is empty.
    wait_until(lambda: guilty.status().attempt >= 3 and workers(client) == 2)
    outside.open()
    assert [state_at_end(job) for job in healthy] == ["succeeded"] * 8
    assert client.call("echo", text="served").value == "served"
    assert state_at_end(guilty) == "failed"
    assert "lost 5 times" in guilty.status().reason


def test_cancellations_cost_one_slot_each(client: Client, outside: Outside) -> None:
    kept = []
    for number in range(6):
        kept.append(client.submit("hold", outside=outside.path, text=f"kept {number}"))
        cancelled = client.submit("hold", outside=outside.path, text=f"cancelled {number}")
        wait_until(lambda count=2 * number + 2: len(outside.visits()) == count)
        assert cancelled.cancel()
        time.sleep(0.6)
    assert client.submit("echo", text="job").result(WAIT_S) == client.call("echo", text="job").value
    outside.open()
    assert [state_at_end(job) for job in kept] == ["succeeded"] * 6


def test_a_cancelled_job_may_not_block_the_event_loop(outside: Outside) -> None:
    heartbeats = {"heartbeat_interval_ms": 500, "heartbeat_misses_max": 10}
    with running(1, isolation_tools, 1, concurrency="asyncio", slots=8, **heartbeats) as nodes:
        healthy = nodes.client.submit("hold_async", outside=outside.path, idempotent=True)
        wait_until(outside.visits)
        assert state_at_end(nodes.client.submit("block_loop", timeout_s=1)) == "failed"
        assert (state_at_end(healthy), healthy.status().attempt) == ("succeeded", 2)


def test_a_crashing_job_does_not_delay_the_next_worker() -> None:
    with running(1, isolation_tools, 1, backoff_min_ms=FOREVER_MS, backoff_max_ms=FOREVER_MS) as nodes:
        for _ in range(2):
            assert state_at_end(nodes.client.submit("exit_now")) == "failed"
        assert nodes.client.call("echo", text="served").value == "served"


@pytest.mark.parametrize(("is_odd", "message"), [(True, "odd"), (False, "long long")])
def test_an_unusual_exception_keeps_its_stack(client: Client, is_odd: bool, message: str) -> None:
    with pytest.raises(errors.ToolError, match=message) as raised:
        client.call("fail", is_odd=is_odd)
    assert "isolation_tools.py" in raised.value.traceback


def test_a_limited_tool_does_not_overlap_after_its_timeout(client: Client, outside: Outside) -> None:
    neighbour = outside.beside("neighbour")
    long = client.submit("hold", outside=neighbour.path, text="long")
    try:
        wait_until(neighbour.visits)
        job = client.submit("limited", outside=outside.path)
        wait_until(outside.visits)
        time.sleep(2.5)
        assert (outside.texts(), job.status().state) == (["limited"], "running")
        outside.open()
        assert (state_at_end(job), job.status().attempt) == ("succeeded", 2)
    finally:
        neighbour.open()
    long.result(WAIT_S)


def test_short_timeouts_reject_only_their_caller(nodes: Nodes, client: Client, outside: Outside) -> None:
    long = client.submit("hold", outside=outside.path, text="long")
    wait_until(outside.visits)
    arguments: dict[str, Any] = {"outside": outside.path, "text": "served"}
    impatient = CallOptions(timeout_s=0.25)

    def is_rejected() -> bool:
        with pytest.raises(errors.SnakepitError) as caught:
            ann.call("hold", options=impatient, **arguments)
        return caught.type is errors.CircuitOpen

    with nodes.cluster.connect(principal="ann") as ann:
        wait_until(is_rejected)
        outside.open()
        assert client.call("hold", **arguments).value == ann.call("hold", **arguments).value == "served"
    long.result(WAIT_S)


def test_a_prefetched_job_is_not_shown_as_running(nodes: Nodes, client: Client, outside: Outside) -> None:
    nodes.put_pool("single", isolation_tools, 1)
    opened = outside.beside("opened")
    opened.open()
    for _ in range(10):
        client.submit("hold", pool="single", outside=opened.path, text="quick", idempotent=True).result(
            WAIT_S
        )
    session = client.create_session("prefetched")
    with session.transaction() as draft:
        for _ in range(4):
            draft.submit("hold", pool="single", outside=outside.path, text="slow", idempotent=True)
    wait_until(outside.visits)
    claimed = list(session.jobs(state="running"))
    # Older claims may be returned between the node's two reads.
    recently = datetime.now(UTC) - timedelta(seconds=0.4)
    assert sum(job.state == "running" and job.started_at > recently for job in claimed) <= 1


def test_atomic_jobs_queue_after_a_conflict(session: Session, outside: Outside) -> None:
    with session.transaction() as draft:
        for _ in range(100):
            draft.submit("increment", outside=outside.path)
    wait_until(lambda: session.get("n") == 100)
    # Without the queue, each of 15 parallel jobs would fail about 14 times.
    assert len(outside.visits()) < 400


def test_a_loading_or_broken_pool_keeps_its_jobs(tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    with running(1, old_tools, 1) as nodes:
        client = nodes.client
        client.put_pool("any", pool_of(old_tools, 1) | {"adapter": "tests.support.adapters.AsyncPlain"})
        client.put_pool("late", pool_of(isolation_tools, 1) | {"env": {"START_GATE": str(gate)}}, force=True)
        wait_until(lambda: {"any", "late"} <= {worker.pool for worker in client.workers()})
        assert client.submit("other", pool="any").result(WAIT_S) == ["other", {}]
        job = client.submit("echo", text="mine")
        # The catch-all pool learns of the tools that have jobs once a second.
        time.sleep(1.5)
        gate.touch()
        assert job.result(WAIT_S) == "mine"

        client.pause_jobs()
        job = client.submit("echo", text="mine")
        gate.write_text("broken")
        nodes.cluster.stop()
        nodes.cluster.start()
        client.resume_jobs()
        assert client.submit("other").result(WAIT_S) == ["other", {}]
        assert job.status().state == "ready"
        gate.write_text("")
        assert job.result(WAIT_S) == "mine"


def test_an_old_version_leaves_jobs_with_new_arguments(
    nodes: Nodes, outside: Outside, tmp_path: Path
) -> None:
    client = nodes.client
    with contextlib.ExitStack() as stack:
        for name, adapter in [("old", old_tools), ("new", new_tools)]:
            # Only pools with the same adapter share jobs.
            (folder := tmp_path / name).mkdir()
            (folder / "app.py").write_text(f"from {adapter.__name__} import greet")
            client.put_pool(
                name, pool_of(adapter, 1) | {"adapter": "app", "env": {"PYTHONPATH": str(folder)}}
            )
            stack.callback(client.remove_pool, name)
        wait_until(lambda: {"old", "new"} <= {it.pool for it in client.workers() if it.state == "ready"})
        jobs = [client.submit("greet", name="you", outside=outside.path, word="hi") for _ in range(6)]
        assert [job.result(WAIT_S) for job in jobs] == ["hi you"] * 6
