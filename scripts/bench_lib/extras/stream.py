"""Chunks per second of one streaming call, from one worker to the Python client."""

from __future__ import annotations

import time

from snakepit import CallOptions, Client

from bench_lib.extras.rig import Rig
from bench_lib.systems.system import running

# Chunks of the test calls that determine how many chunks a round needs to take `--duration` seconds.
TRIAL_CHUNKS = 5_000


def measure(rig: Rig) -> None:
    """Run all rounds on the same worker."""
    node = rig.node(1)
    with running(node, rig.folder, rig.flags.keep), Client(node.endpoints) as client:
        _per_second(client, TRIAL_CHUNKS)
        count = int(_per_second(client, TRIAL_CHUNKS) * rig.flags.duration)
        rates = [_per_second(client, count) for _ in range(rig.flags.rounds)]
    rig.add_result("stream", "chunks/s", rates)


def _per_second(client: Client, count: int) -> float:
    started = time.monotonic()
    received = sum(1 for _ in client.stream("chunks", options=CallOptions(timeout_s=600.0), count=count))
    duration_s = time.monotonic() - started
    if received != count:
        raise SystemExit(f"error: received {received} of {count} chunks")
    return received / duration_s
