"""Extra measurements of worker pools, which have no counterpart in other systems."""

from __future__ import annotations

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from snakepit import CallOptions, Client

from bench_lib.cells import Cell
from bench_lib.harness import Harness
from bench_lib.host import processes
from bench_lib.systems.snakepit import THREE_NODES, Cluster, wait_until
from bench_lib.systems.system import data

START_WORKERS, START_ROUNDS = 16, 5
RESPAWN_ROUNDS = 7
# Trial calls of this length determine how many chunks fill `--duration`.
TRIAL_CHUNKS = 5_000


def start16(harness: Harness) -> None:
    """Measure the time from starting an empty node with default settings until its workers are ready."""
    harness.add_values("start16", "ms", [_start_ms(harness) for _ in range(START_ROUNDS)])


def _start_ms(harness: Harness) -> float:
    node = harness.cluster([START_WORKERS])
    with (
        data("start16", harness.results.folder, harness.flags.keep) as folder,
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            starting = thread.submit(node.start, folder)
            wait_until(lambda: node.ready_workers() >= START_WORKERS)
            ready_s = time.clock_gettime(time.CLOCK_BOOTTIME)
            starting.result()
            return (ready_s - processes.start_s(node.pids()[0])) * 1e3
        finally:
            with processes.undisturbed():
                node.stop()


def respawn(harness: Harness) -> None:
    """Measure the time from SIGKILL of a worker until the whole pool is ready again."""
    node = harness.cluster([RESPAWN_ROUNDS + 1])
    with harness.running(node), Client(node.endpoints) as client:
        durations_ms = [_respawn_ms(node, client) for _ in range(RESPAWN_ROUNDS)]
    harness.add_values("respawn", "ms", durations_ms)


def _respawn_ms(node: Cluster, client: Client) -> float:
    # Let the previous replacement finish starting.
    time.sleep(1)
    # The restart backoff grows with each crash, so every round kills a different worker.
    victim = next(worker for worker in client.workers() if worker.restarts == 0)
    counter = "snakepit_worker_starts_total"
    starts, killed = node.metric(counter), time.monotonic()
    os.kill(victim.pid, signal.SIGKILL)
    # The number of ready workers alone doesn't show whether the node has noticed the kill.
    wait_until(lambda: node.metric(counter) > starts and node.ready_workers() > RESPAWN_ROUNDS)
    return (time.monotonic() - killed) * 1e3


def stream(harness: Harness) -> None:
    """Measure the chunks per second of one streaming call, from one worker to the Python client."""
    node = harness.cluster([1])
    with harness.running(node), Client(node.endpoints) as client:
        _chunks_per_s(client, TRIAL_CHUNKS)
        count = int(_chunks_per_s(client, TRIAL_CHUNKS) * harness.flags.duration)
        rates = [_chunks_per_s(client, count) for _ in range(harness.flags.rounds)]
    harness.add_values("stream", "chunks/s", rates)


def _chunks_per_s(client: Client, count: int) -> float:
    started = time.monotonic()
    received = sum(1 for _ in client.stream("chunks", options=CallOptions(timeout_s=600.0), count=count))
    duration_s = time.monotonic() - started
    if received != count:
        raise SystemExit(f"error: received {received} of {count} chunks")
    return received / duration_s


def journal(harness: Harness) -> None:
    """Compare calls with the pool's `journal` set to `off` and to `full`."""
    modes = [
        harness.cluster(THREE_NODES, name=f"journal {it}", pool={"journal": it}) for it in ("off", "full")
    ]
    for number in range(harness.flags.rounds):
        harness.round(number, modes, [Cell("call", 64)])


EXTRAS = {"start16": start16, "respawn": respawn, "stream": stream, "journal": journal}
