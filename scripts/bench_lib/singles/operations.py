"""Measure what operating a cluster costs: changes of members, a new node with data, backups and restores.

All nodes run on this machine.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from snakepit import LocalCluster

from bench_lib.singles import add_binary

ROUNDS = 4
STATE_MB = 1_024
SESSIONS = 8


class Writer:
    """Writes one value after the other, and remembers the longest write."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.longest_ms = 0.0
        self._client = cluster.connect()
        self._session = self._client.create_session("writer")
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def _write(self) -> None:
        number = 0
        while not self._stop.is_set():
            began = time.perf_counter()
            self._session["n"] = number
            self.longest_ms = max(self.longest_ms, 1_000 * (time.perf_counter() - began))
            number += 1

    def stop(self) -> None:
        """Stop writing."""
        self._stop.set()
        self._thread.join()
        self._client.close()


def change_members(binary: str) -> None:
    """Print the longest write during each change."""
    with LocalCluster(3, binary=binary) as cluster:
        writer = Writer(cluster)
        # Each round begins and ends with three nodes. In the first one, the ids are 1 to 3.
        for first in range(1, 3 * ROUNDS, 3):
            nodes = [str(first + number) for number in range(5)]
            for words in (["add", "--nodes", "2"], ["remove", *nodes[:2]], ["replace", nodes[2]]):
                writer.longest_ms = 0
                run(binary, cluster, "cluster", *words, "--dir", str(cluster.dir))
                # The change continues until the old nodes have stopped.
                time.sleep(2)
                sys.stdout.write(f"cluster {' '.join(words):16} longest write {writer.longest_ms:6.0f} ms\n")
        writer.stop()


def add_node_with_data(binary: str) -> None:
    """Print the time until a new node has copied much data, and votes."""
    with LocalCluster(1, binary=binary) as cluster, cluster.connect() as client:
        for number in range(SESSIONS):
            session = client.create_session(f"large-{number}")
            for value in range(STATE_MB // SESSIONS):
                # Random values cannot be compressed.
                session[f"v{value}"] = b64encode(os.urandom(3 << 18)).decode()
        size = sum(
            file.stat().st_size for file in cluster.dir.glob("node-*/data/state/**/*") if file.is_file()
        )
        began = time.perf_counter()
        run(binary, cluster, "cluster", "add", "--nodes", "1", "--dir", str(cluster.dir))
        seconds = time.perf_counter() - began
        sys.stdout.write(f"a new node with {size >> 20} MiB of state votes after {seconds:.1f} s\n")


@contextmanager
def backups(binary: str, cluster: LocalCluster, folder: Path) -> Iterator[None]:
    """Run one backup after the other."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.is_set():
            run(binary, cluster, "backup", str(folder))

    thread = threading.Thread(target=repeat)
    thread.start()
    yield
    stop.set()
    thread.join()


def back_up(binary: str) -> None:
    """Print the throughput of writes without and with backups."""
    rates: dict[str, list[float]] = {"alone": [], "with backups": []}
    with LocalCluster(3, binary=binary) as cluster, TemporaryDirectory() as folder:

        def measure(side: str) -> None:
            output = run(binary, cluster, "bench", "--op", "set", "--clients", "64", "--duration", "4s")
            rates[side].append(json.loads(output)[0]["operations_per_s"])

        measure("alone")
        for _ in range(ROUNDS):
            measure("alone")
            with backups(binary, cluster, Path(folder) / "backup"):
                measure("with backups")
    for side, values in rates.items():
        sys.stdout.write(f"writes of 64 clients, {side:12} {median(values):6.0f}/s\n")


def restore(binaries: list[str]) -> None:
    """Print the time in which each binary restores the same backup."""
    seconds: dict[str, list[float]] = {binary: [] for binary in binaries}
    with TemporaryDirectory() as folder:
        backup = f"{folder}/backup"
        with LocalCluster(1, binary=binaries[0]) as cluster:
            for _ in range(ROUNDS):
                run(binaries[0], cluster, "bench", "--op", "set", "--clients", "64", "--duration", "4s")
                events = json.loads(run(binaries[0], cluster, "backup", backup))["last"]
        for number, binary in enumerate(binaries * (ROUNDS + 1)):
            settings = Path(folder, "node.toml")
            settings.write_text(f'[node]\nid = 1\ncluster_id = "c"\ndata_dir = "{folder}/{number}"\n')
            began = time.perf_counter()
            subprocess.run([binary, "restore", backup, "--config", settings], check=True, capture_output=True)
            seconds[binary].append(time.perf_counter() - began)
    for binary, values in seconds.items():
        sys.stdout.write(f"{binary} restores {events} events in {median(values):.2f} s\n")


def run(binary: str, cluster: LocalCluster, *words: str) -> bytes:
    """Run a command on the cluster, and return its output."""
    command = [binary, *words, "-o", "json", "--endpoints", ",".join(cluster.endpoints)]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout


def main(parser: argparse.ArgumentParser) -> None:
    """Run all measurements."""
    add_binary(parser)
    parser.add_argument("other", nargs="?", metavar="OTHER", help="a program that restores the same backup")
    options = parser.parse_args()
    change_members(options.binary)
    add_node_with_data(options.binary)
    back_up(options.binary)
    restore([options.binary, options.other] if options.other else [options.binary])
