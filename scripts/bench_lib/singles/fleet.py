"""Measure a fleet's job throughput, what an idle worker costs the leader, and the delays during an update.

Three nodes serve one fleet, whose workers run on this machine with tokens and TLS. In the part `sizes`, each
job sleeps for a second, and the backlog never runs out. In `update`, all work needs the new code, which
either all three workers have, or only one.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from snakepit import Client, LocalCluster

from bench_lib.host.processes import Child, output_of, resident_mb, used_s
from bench_lib.singles import add_binary
from bench_lib.singles._fleet_update import measure_update

SLOTS = 4
WARM_UP_S = 5
START_TIMEOUT_S = 300
MANIFEST = f'[project]\nname = "shop"\n[tool.snakepit]\nadapter = "naps"\nslots = {SLOTS}\n'
SOURCE = """
import os, time, snakepit

@snakepit.durable
def nap() -> None:
    time.sleep(1)
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(".")
"""


def main(parser: argparse.ArgumentParser) -> None:
    """Print a table with a row for each size of the fleet, and one for an update."""
    add_binary(parser)
    add = parser.add_argument
    add("--workers", type=int, nargs="+", default=[5, 50], help="the sizes of the fleet, ascending (5 50)")
    add("--seconds", type=float, default=20, help="duration of each measurement (20)")
    add("--samples", type=int, default=40, help="starts and wakes with each layout of the update (40)")
    add("--only", choices=("sizes", "update"), help="run only this part")
    options = parser.parse_args()
    binary = str(Path(options.binary).resolve())
    if options.only != "update":
        with _fleet(binary) as (cluster, client, string, folder):
            _measure_sizes(cluster, client, string, folder, options)
        print()
    if options.only != "sizes":
        with _fleet(binary) as (cluster, client, string, folder):
            measure_update(client, string, cluster.endpoints, folder, options.samples)


@contextlib.contextmanager
def _fleet(binary: str) -> Iterator[tuple[LocalCluster, Client, str, Path]]:
    """A cluster with an empty fleet, a client, the connection string for workers, and a temporary folder."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        output_of([binary, "cluster", "keygen", key := str(folder / "node.key")])
        cluster = stack.enter_context(LocalCluster(3, binary=binary, environment={"SNAKEPIT_NODE__KEY": key}))
        client = stack.enter_context(cluster.connect())
        access = ["--endpoints", cluster.endpoints[0], "--node-key", key]
        string = output_of([binary, "user", "add", "shop", "--role", "worker", *access]).strip()
        client.put_pool("shop", {"served_by": "shop"})
        yield cluster, client, string, folder


def _measure_sizes(
    cluster: LocalCluster, client: Client, string: str, folder: Path, options: argparse.Namespace
) -> None:
    (folder / "pyproject.toml").write_text(MANIFEST)
    (folder / "naps.py").write_text(SOURCE)
    (ledger := folder / "ledger").touch()
    environment = {"SNAKEPIT_ENDPOINTS": string, "LEDGER": str(ledger)}
    workers: list[Child] = []
    print("| Workers | Jobs per second | Leader's CPU when idle, ms/s | Leader's memory, MB |")
    print("|--:|--:|--:|--:|", flush=True)
    with contextlib.ExitStack() as stack:
        for size in (0, *options.workers):
            while len(workers) < size:
                command = [sys.executable, "-m", "snakepit.worker", "--project", folder]
                workers.append(worker := Child(command, folder / f"{len(workers)}.log", env=environment))
                stack.callback(worker.stop, 2)
            _wait_until(lambda: all("serving pool" in worker.log.read_text() for worker in workers))
            [leader] = (node["pid"] for node in cluster.status() if node.get("role") == "leader")
            time.sleep(WARM_UP_S)
            idle_ms = 1000 * _rate(functools.partial(used_s, [leader]), options.seconds)
            memory = resident_mb(leader)
            jobs = _throughput(client, ledger, size, options.seconds) if size else 0
            print(f"| {size} | {jobs:.1f} | {idle_ms:.1f} | {memory} |", flush=True)


def _throughput(client: Client, ledger: Path, workers: int, seconds: float) -> float:
    count, before = int(workers * SLOTS * (seconds + 2 * WARM_UP_S)), ledger.stat().st_size
    client.pause_jobs()
    for _ in range(count):
        client.submit("nap")
    client.resume_jobs()
    time.sleep(WARM_UP_S)
    rate = _rate(lambda: ledger.stat().st_size, seconds)
    _wait_until(lambda: ledger.stat().st_size == before + count)
    return rate


def _rate(read: Callable[[], float], seconds: float) -> float:
    before, began = read(), time.monotonic()
    time.sleep(seconds)
    return (read() - before) / (time.monotonic() - began)


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("error: the workers have not started, or have not run all jobs")
        time.sleep(0.2)
