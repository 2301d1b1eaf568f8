"""Time from SIGKILL of a worker until all workers of the pool are ready again."""

from __future__ import annotations

import os
import signal
import time

from snakepit import Client

from bench_lib.extras.rig import Rig
from bench_lib.systems.snakepit import Cluster, wait_until
from bench_lib.systems.system import running

ROUNDS = 7
# Time between two rounds, so that the new worker has finished its start.
PAUSE_S = 1.0


def measure(rig: Rig) -> None:
    """Kill a different worker in each round, because the pause before a restart grows with each crash."""
    node = rig.node(ROUNDS + 1)
    with running(node, rig.folder, rig.flags.keep), Client(node.endpoints) as client:
        durations_ms = []
        for _ in range(ROUNDS):
            time.sleep(PAUSE_S)
            durations_ms.append(_measure_ms(node, client))
    rig.add_result("respawn", "ms", durations_ms)


def _measure_ms(node: Cluster, client: Client) -> float:
    """Kill a worker. Wait until a worker has started and all are ready; return the time in milliseconds.

    The number of ready workers alone does not show whether the node has already noticed the kill.
    """
    victim = next(worker for worker in client.workers() if worker.restarts == 0)
    starts = node.metric("snakepit_worker_starts_total")
    killed = time.monotonic()
    os.kill(victim.pid, signal.SIGKILL)
    wait_until(lambda: node.metric("snakepit_worker_starts_total") > starts and node.ready_workers() > ROUNDS)
    return (time.monotonic() - killed) * 1e3
