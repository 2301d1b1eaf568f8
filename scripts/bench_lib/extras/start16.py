"""Time from the start of a node until 16 workers are ready."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from bench_lib.extras.rig import Rig
from bench_lib.host import processes
from bench_lib.systems.snakepit import wait_until
from bench_lib.systems.system import data

WORKERS = 16
ROUNDS = 5


def measure(rig: Rig) -> None:
    """Start a node with an empty data directory and default settings in each round."""
    rig.add_result("start16", "ms", [_measure_ms(rig) for _ in range(ROUNDS)])


def _measure_ms(rig: Rig) -> float:
    node = rig.node(WORKERS)
    with data("start16", rig.folder, rig.flags.keep) as folder, ThreadPoolExecutor(1) as executor:
        try:
            starting = executor.submit(node.start, folder)
            wait_until(lambda: node.ready_workers() >= WORKERS)
            ready_s = time.clock_gettime(time.CLOCK_BOOTTIME)
            starting.result()
            return (ready_s - processes.start_s(node.pids()[0])) * 1e3
        finally:
            with processes.undisturbed():
                node.stop()
