"""Bounds the log entries, read barriers and worker frames of the main operations. Needs SNAKEPIT_BIN.

These counts decide the speed of a cluster, and unlike times, they are the same on every machine.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from snakepit import Client, LocalCluster, Session
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

pytestmark = needs_nodes
RUNS_MAX = 20


class Cost(NamedTuple):
    entries: float
    barriers: float
    frames_to_worker: float
    frames_from_worker: float


OPERATIONS: dict[str, tuple[Callable[[Client, Session], object], Cost]] = {
    "set": (lambda _, session: session.set("count", 1), Cost(1, 0, 0, 0)),
    # The variables travel with the call, and the changes with the result.
    "atomic call": (lambda client, session: client.call("step", session), Cost(1, 1, 1, 1)),
    # Submit, claim and finish. Waiting for the result needs the barrier.
    "job": (lambda client, session: client.submit("double", session, number=1).result(), Cost(3, 1, 1, 1)),
    # The frames have the first token, the other 49, and the result.
    "turn": (lambda client, session: list(client.stream("answer", session, text="x" * 50)), Cost(3, 0, 1, 3)),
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
    costs = []
    with node.connect(timeout_s=WAIT_S) as client:
        session = client.create_session(name.replace(" ", "-"))
        session["count"] = 0
        # The metrics also count the node's background work. That can only add to a count, so one run within
        # the budget proves the bound.
        for _ in range(RUNS_MAX):
            started, before = time.monotonic(), spent(node)
            operation(client, session)
            cost = Cost(*(now - then for now, then in zip(spent(node), before, strict=True)))
            costs.append(cost)
            # The job runner's heartbeat is a barrier every second, which a stalled run can't avoid.
            limits = budget._replace(barriers=budget.barriers + int(time.monotonic() - started))
            if all(count <= limit for count, limit in zip(cost, limits, strict=True)):
                break
        else:
            pytest.fail(f"no run stayed within {budget}: {costs}")
    # A metric that was renamed would count nothing.
    assert cost.entries == budget.entries
    assert (cost.frames_to_worker > 0) == (budget.frames_to_worker > 0)
    assert spent(node).barriers >= budget.barriers
