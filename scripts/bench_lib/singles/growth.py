"""Measure a node after some history and after ten times as much, and calls beside uploads.

The same 200 sessions with 50 variables are written again and again. The node archives to a folder, and keeps
16 MiB of events. Its Raft log has the smallest allowed limit, so that both sizes are past all limits.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import secrets
import shutil
import socket
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from statistics import mean, median
from tempfile import TemporaryDirectory

from snakepit import LocalCluster

from bench_lib.host.processes import resident_mb, used_s
from bench_lib.singles import add_binary
from bench_lib.singles.operations import run
from bench_lib.systems.snakepit import ADAPTER
from bench_lib.systems.system import say
from bench_lib.tables.ratios import ratio

SESSIONS, VARIABLES = 200, 50
LOCAL_BYTES = 16 << 20
# Disks fill and bases age in cycles. So each size is measured several times, with this many events between.
SAMPLES, SAMPLE_EVENTS = 4, 30_000
# A minute of 100 calls a second.
MINUTE_EVENTS = 18_000
QUIET_S = 2


class Node:
    """A cluster of one node, and its archive."""

    def __init__(self, binary: str, folder: Path) -> None:
        self.binary, self.folder, self.archive = binary, folder, folder / "archive"
        self.archive.mkdir()
        environment = {
            "SNAKEPIT_ARCHIVE__URL": str(self.archive),
            "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
            "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": str(LOCAL_BYTES),
            "SNAKEPIT_RAFT__LOG_BYTES_MAX": str(64 << 20),
        }
        self.cluster = LocalCluster(1, binary=binary, dir=folder / "cluster", environment=environment)
        self.events = 0

    def write(self, events: int) -> None:
        """Add about this many events, and wait until uploads, bases and dropping have caught up."""
        asyncio.run(self._write(events // VARIABLES))
        self.events += events
        while True:
            files, before_s = sorted(self.archive.rglob("*")), used_s(self.cluster.pids)
            time.sleep(QUIET_S)
            is_idle = used_s(self.cluster.pids) - before_s < QUIET_S / 10
            if is_idle and files == sorted(self.archive.rglob("*")):
                return

    async def _write(self, commits: int) -> None:
        async with self.cluster.connect_async() as client:

            async def write(number: int) -> None:
                session = client.session(f"s{number}")
                if not self.events:
                    await client.create_session(session.id)
                    for variable in range(VARIABLES):
                        await session.put(f"v{variable}", "")
                for _ in range(number, commits, SESSIONS):
                    # The client sends a request id, so the session also stores the response.
                    await session.update({f"v{n}": secrets.token_hex(64) for n in range(VARIABLES)})

            await asyncio.gather(*map(write, range(SESSIONS)))

    def sample(self) -> dict[str, float]:
        """Write for "a minute", and take all measurements."""
        self.write(SAMPLE_EVENTS - MINUTE_EVENTS)
        minute_ago = datetime.now(UTC).isoformat(timespec="milliseconds")
        self.write(MINUTE_EVENTS)
        cluster, began = self.cluster, time.perf_counter()
        run(self.binary, cluster, "log", "diff", minute_ago, "0s")
        found = {"Diff of the last minute (s)": time.perf_counter() - began}
        found["Restore (s)"] = self._restore()
        found["A node's disk (MB)"] = size_mb(cluster.dir / "node-1/data")
        found["Copied to a new node (MB)"] = self._join()
        cluster.kill(1)
        cluster.stop()
        cluster.start()
        memory_mb = resident_mb(cluster.pids[0])
        return found | {"Startup (CPU s)": used_s(cluster.pids), "Memory after it (MB)": memory_mb}

    def _restore(self) -> float:
        data, settings = self.folder / "restored", self.folder / "restored.toml"
        archive = f'[archive]\nurl = "{self.archive}"\nlocal_bytes_max = {LOCAL_BYTES}\n'
        settings.write_text(f'[node]\nid = 1\ncluster_id = "copy"\ndata_dir = "{data}"\n{archive}')
        command = [self.binary, "restore", str(self.archive), "--copy", "--config", str(settings)]
        began = time.perf_counter()
        subprocess.run(command, check=True, capture_output=True)
        seconds = time.perf_counter() - began
        shutil.rmtree(data)
        return seconds

    def _join(self) -> float:
        where = ("--dir", str(self.cluster.dir))
        before = set(self.cluster.dir.glob("node-*"))
        run(self.binary, self.cluster, "cluster", "add", "--nodes", "1", *where)
        [new] = set(self.cluster.dir.glob("node-*")) - before
        size = size_mb(new / "data")
        run(self.binary, self.cluster, "cluster", "remove", new.name.removeprefix("node-"), *where)
        return size


def size_mb(folder: Path) -> float:
    """Return the size of a folder's files. Snapshots are hard links, which count once."""
    command = ["du", "-sb", str(folder)]
    return int(subprocess.run(command, capture_output=True, check=False).stdout.split()[0]) / 1e6


def grow(binary: str, events: int) -> None:
    """Print the means of all measurements at both sizes."""
    columns: list[dict[str, float]] = []
    with TemporaryDirectory(prefix="snakepit-") as folder:
        node = Node(binary, Path(folder))
        with node.cluster:
            for total in (events, 10 * events):
                # The samples lie on both sides of the total.
                node.write(total - node.events - SAMPLE_EVENTS * (SAMPLES + 1) // 2)
                samples = []
                for _ in range(SAMPLES):
                    samples.append(node.sample() | {"The archive (MB)": size_mb(node.archive)})
                    say(f"{node.events:,} events: " + ", ".join(f"{it:.2f}" for it in samples[-1].values()))
                columns.append({name: mean(sample[name] for sample in samples) for name in samples[0]})
    print(f"| | {events:,} events | {10 * events:,} events | Ratio |\n|---|---:|---:|---:|")
    for name, small in columns[0].items():
        large = columns[1][name]
        print(f"| {name} | {small:,.2f} | {large:,.2f} | {large / small:.2f} |", flush=True)


def upload(binary: str, rounds: int) -> None:
    """Print the throughput of calls with uploads and with a frozen bucket, relative to that without."""
    with ExitStack() as stack:
        # It accepts connections, and never responds.
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        urls = {
            "": "",
            "while uploading": stack.enter_context(TemporaryDirectory(prefix="snakepit-")),
            "with a frozen bucket": f"s3://bucket/bench?endpoint=http://127.0.0.1:{port}&allow_http=true",
        }
        # With the default interval, most measurements would have no upload.
        common = {"SNAKEPIT_ARCHIVE__INTERVAL_S": "2"}
        common |= dict.fromkeys(("SNAKEPIT_S3_ACCESS_KEY_ID", "SNAKEPIT_S3_SECRET_ACCESS_KEY"), "bench")
        clusters = {
            side: stack.enter_context(
                LocalCluster(
                    3,
                    binary=binary,
                    adapter=ADAPTER,
                    workers=1,
                    environment=common | ({"SNAKEPIT_ARCHIVE__URL": url} if url else {}),
                )
            )
            for side, url in urls.items()
        }
        rates: dict[str, list[float]] = defaultdict(list)
        for number in range(rounds):
            for side in list(urls)[:: -1 if number % 2 else 1]:
                load = ("--op", "call", "--tool", "noop", "--clients", "64", "--duration", "4s")
                rates[side].append(
                    json.loads(run(binary, clusters[side], "bench", *load))[0]["operations_per_s"]
                )
    alone = rates.pop("")
    for side, values in rates.items():
        print(f"Calls {side}: {median(values):,.0f}/s, {ratio(values, alone)} of those without an archive")


def main(parser: argparse.ArgumentParser) -> None:
    """Run both parts."""
    add_binary(parser)
    parser.add_argument(
        "--events", type=int, default=1_000_000, help="the smaller history; 0 skips it (1000000)"
    )
    parser.add_argument(
        "--rounds", type=int, default=8, help="turns of each side of the calls; 0 skips them (8)"
    )
    options = parser.parse_args()
    binary = str(Path(options.binary).resolve())
    if options.events:
        grow(binary, options.events)
    if options.rounds:
        upload(binary, options.rounds)
