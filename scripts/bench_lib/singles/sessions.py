"""Measure listings, memory and a restart of one node while the number of sessions grows.

Each session has metadata and no TTL, and every tenth has a variable.
Each figure is one run, except for the median of the requests.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial

from snakepit import Client, LocalCluster

from bench_lib.host.processes import resident_mb
from bench_lib.singles import add_binary

WRITERS = 64
REQUESTS = 200
TIMEOUT_S = 300
COMMANDS = (
    "session ls --limit 100",
    "session ls chat-000000*",
    "session ls *-0000000",
    "session ls --meta team=nobody",
    "session ls --idle 1s --limit 100",
    "session ls --idle 90d",
    "session ls",
    "job ls",
    "cluster status",
)


def session_id(number: int) -> str:
    """Return an id that sorts by its number."""
    return f"chat-{number:07}"


async def grow(cluster: LocalCluster, numbers: range) -> None:
    """Create these sessions."""
    async with cluster.connect_async(timeout_s=TIMEOUT_S) as client:

        async def create(share: range) -> None:
            for number in share:
                session = await client.create_session(session_id(number), metadata={"team": "support"})
                if number % 10 == 0:
                    await session.put("status", "open")

        await asyncio.gather(*(create(numbers[first::WRITERS]) for first in range(WRITERS)))


def time_ms(action: Callable[[], object]) -> float:
    """Return the duration of an action."""
    began = time.perf_counter()
    action()
    return 1000 * (time.perf_counter() - began)


def use(client: Client, number: int) -> None:
    """Create a session, write to it, read an old one, and delete the new one."""
    session = client.create_session("new")
    session["status"] = client.session(session_id(number - number % 10))["status"]
    session.delete_session()


def measure(binary: str, cluster: LocalCluster, size: int) -> dict[str, str]:
    """Return the cell of each row for a cluster with this many sessions."""
    cells = {"The node's memory": f"{resident_mb(cluster.pids[0])} MB"}
    for command in COMMANDS:
        words = [binary, *command.split(), "-o", "json", "--endpoints", cluster.endpoints[0]]
        run = partial(subprocess.run, words, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        cells[f"`{command}`"] = f"{time_ms(run):,.0f} ms"
    with cluster.connect(timeout_s=TIMEOUT_S) as client:
        times_ms = [time_ms(partial(use, client, number * size // REQUESTS)) for number in range(REQUESTS)]
        cells["Create, read, write and delete"] = f"{statistics.median(times_ms):.1f} ms"

    def restart() -> None:
        with cluster.start().connect(timeout_s=TIMEOUT_S) as client:
            use(client, size - 1)

    cluster.kill(1)
    cluster.stop()
    cells["From a crash to the first write"] = f"{time_ms(restart):,.0f} ms"
    cells["The node's memory after that"] = f"{resident_mb(cluster.pids[0])} MB"
    return cells


def main(parser: argparse.ArgumentParser) -> None:
    """Measure each size, and print one table."""
    add_binary(parser)
    parser.add_argument("--sessions", default="10000,1000000", help="numbers of sessions (10000,1000000)")
    options = parser.parse_args()
    sizes = sorted(map(int, options.sessions.split(",")))
    limit = {"SNAKEPIT_LIMITS__SESSIONS_MAX": str(2 * sizes[-1])}
    columns = []
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(1, binary=options.binary, environment=limit, dir=folder) as cluster,
    ):
        for existing, size in zip([0, *sizes], sizes, strict=False):
            asyncio.run(grow(cluster, range(existing, size)))
            columns.append(measure(options.binary, cluster, size))
    print("| |", " | ".join(f"{size:,} sessions" for size in sizes), "|\n|---|" + "--:|" * len(sizes))
    for row in columns[0]:
        print(f"| {row} |", " | ".join(column[row] for column in columns), "|")
