"""Bounds the log entries, read barriers and worker frames of the main operations. Needs SNAKEPIT_BIN.

These counts decide the speed of a cluster, and unlike times, they are the same on every machine.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from snakepit import Client, LocalCluster, Session
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

pytestmark = needs_nodes
WARMUP_RUNS, RUNS = 5, 100
STEPS = 10
JOB_METHODS = ("CommitJobs", "GetStep", "PutStep", "LoadJournal", "AppendJournal", "PollWaits")


class Cost(NamedTuple):
    entries: float
    barriers: float
    frames_to_worker: float
    frames_from_worker: float


OPERATIONS: dict[str, tuple[Callable[[Client, Session], object], Cost]] = {
    "set": (lambda _, session: session.set("count", 1), Cost(1, 0, 0, 0)),
    # The variables travel with the call, and the changes with the result.
    "atomic call": (lambda client, session: client.call("increment", session), Cost(1, 1, 1, 1)),
    # The submit with the claim, and the finish. Waiting for the result needs the barrier.
    "job": (lambda client, session: client.submit("double", session, number=1).result(), Cost(2, 1, 1, 1)),
    # The frames have the first token, the other 49, and the result.
    "turn": (lambda client, session: list(client.stream("answer", session, text="x" * 50)), Cost(2, 0, 1, 3)),
}


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    """One node, with a pool like that of a project, but without heartbeats."""
    pool = {"adapter": "tests.cluster.cost_tools", "python": sys.executable, "size": 1}
    pool |= {"slots": 4, "concurrency": "thread", "heartbeat_interval_ms": FOREVER_MS}
    with local_cluster() as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        client.put_pool("costs", pool)
        wait_until(lambda: any(worker.state == "ready" for worker in client.workers()))
        yield cluster


def spent(node: LocalCluster) -> Cost:
    return Cost(
        metric(node, "snakepit_raft_proposal_commands_count"),
        metric(node, "snakepit_raft_readers_per_barrier_count"),
        metric(node, "snakepit_worker_messages_total", 'direction="out"'),
        metric(node, "snakepit_worker_messages_total", 'direction="in"'),
    )


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_stays_within_its_budget(node: LocalCluster, name: str) -> None:
    operation, budget = OPERATIONS[name]
    with node.connect(timeout_s=WAIT_S) as client:
        session = client.create_session(name.replace(" ", "-"))
        session["count"] = 0
        # The node first learns which variables a tool reads.
        for _ in range(WARMUP_RUNS):
            operation(client, session)
        started, before = time.monotonic(), spent(node)
        for _ in range(RUNS):
            operation(client, session)
        cost = Cost(*(now - then for now, then in zip(spent(node), before, strict=True)))
    # The metrics also count background work, such as the job runner's heartbeat, a barrier every second.
    allowance = 10 + 3 * (time.monotonic() - started)
    for counter, count, limit in zip(Cost._fields, cost, budget, strict=True):
        assert count <= RUNS * limit + allowance, f"{RUNS} runs took too many {counter}: {cost}"
    # A metric that was renamed would count nothing.
    assert cost.entries >= RUNS * budget.entries
    assert (cost.frames_to_worker > 0) == (budget.frames_to_worker > 0)
    assert spent(node).barriers >= budget.barriers


def job_requests(node: LocalCluster) -> Counter[str]:
    return Counter({it: int(metric(node, "snakepit_requests_total", f'call="{it}"')) for it in JOB_METHODS})


@pytest.mark.parametrize(
    ("tool", "count", "entries", "requests"),
    [
        ("durable_steps", 0, 2, {}),
        ("durable_steps", STEPS, 2 + STEPS, {"PutStep": STEPS}),
        # A step's end shares an entry with the next one's start.
        ("workflow_steps", STEPS, 3 + STEPS, {"AppendJournal": 1 + STEPS}),
    ],
)
def test_a_job_takes_two_entries_and_each_step_one(
    node: LocalCluster, tool: str, count: int, entries: int, requests: dict[str, int]
) -> None:
    with node.connect(timeout_s=WAIT_S) as client:
        session = client.create_session(f"{tool}-{count}")
        before = job_requests(node)
        assert session.submit(tool, count=count).result() == list(range(count))
        assert job_requests(node) - before == {"CommitJobs": 1, **requests}
        # Background entries have no events in this session. Its creation has taken one entry.
        assert len({event.raft_index for event in client.log(session=session)}) == 1 + entries
