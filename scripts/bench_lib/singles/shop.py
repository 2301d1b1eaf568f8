"""Measure some read-only commands and the console's home page on one node while a shop grows.

Each order has a session and a workflow, of which 70% sleep and the rest have finished. The 40 with the
highest ids ask or have failed. Each figure is one run, so nothing is cached. Memory is that of a command.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
import urllib.request
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import NamedTuple

from snakepit import Client, LocalCluster

from bench_lib.host.processes import resident_mb, used_s
from bench_lib.singles import add_binary
from bench_lib.singles._shop_faults import faults
from bench_lib.singles.backlog import TIMEOUT_S, wait_for_jobs
from bench_lib.singles.operations import run
from bench_lib.systems.snakepit import PROJECT
from bench_lib.systems.talk import SCRIPTS

UNUSUAL = 40
BATCH = 1000
# Commands and pages, each with a text that its answer must have. {first}, {asking} and {failed} are sessions.
QUESTIONS = {
    "log replay --session {first}": "paid",
    "calls --session {first}": "track",
    "log diff {before} 0s": "shipped",
    "log state --at 0s": "{failed}",
    "log verify": "",
    "job ls": "{asking}",
    "/": "state=failed",
}


class Answer(NamedTuple):
    """What a command or a page has answered."""

    is_right: bool
    memory_mb: int = 0


def session_id(number: int) -> str:
    """Return an id that sorts by its number."""
    return f"order-{number:07}"


def grow(client: Client, numbers: range) -> dict[str, str]:
    """Place these orders, and return the values for the gaps in `QUESTIONS`."""

    def place(number: int) -> None:
        fate = "sleeps" if number % 10 < 7 else "finishes"
        if number in numbers[-UNUSUAL:]:
            fate = "fails" if number in numbers[-UNUSUAL // 2 :] else "asks"
        client.create_session(session_id(number)).submit("order", job_name="order", fate=fate)

    with ThreadPoolExecutor(32) as threads:
        # Futures for all orders at once would raise this process's memory, and with it that of the commands.
        for start in range(0, len(numbers), BATCH):
            list(threads.map(place, numbers[:-UNUSUAL][start : start + BATCH]))
    for number in numbers[-UNUSUAL:]:
        place(number)
    wait_for_jobs(client, "order", ("ready", "running"))
    first = client.session(session_id(0))
    if not numbers.start:
        client.call("track", first)
        client.create_session("reports").submit("track", job_name="nightly", cron="0 3 * * *")
    first["status"] = "packed"
    # The node writes its record of calls in batches.
    time.sleep(2)
    before = datetime.now(UTC).isoformat()
    time.sleep(1)
    first["status"] = "shipped"
    asking, failed = session_id(numbers[-UNUSUAL]), session_id(numbers[-1])
    return {"first": first.id, "asking": asking, "failed": failed, "before": before}


def ask(cluster: LocalCluster, binary: str, question: str, expected: str) -> Answer:
    """Load a page, or run a command."""
    if question.startswith("/"):
        url = cluster.mcp_urls[0].removesuffix("/mcp") + question
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as page:  # noqa: S310
            return Answer(expected in page.read().decode())
    words = [binary, *question.split(), "-o", "json", "--endpoints", cluster.endpoints[0], "--timeout", "5m"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        assert process.stdout is not None
        # A child's peak memory starts at that of this process, so the output must not pile up here.
        matches = sum(expected in line for line in process.stdout)
        _, status, usage = os.wait4(process.pid, 0)
    return Answer(status == 0 and matches > 0, usage.ru_maxrss * 1024 // 10**6)


def measure(binary: str, sizes: list[int], *, with_faults: bool) -> dict[str, list[str]]:
    """Return the cells of each row, one per size."""
    cells: dict[str, list[str]] = defaultdict(list)
    # Nodes that are added later need this limit too.
    limits = {"SNAKEPIT_LIMITS__SESSIONS_MAX": str(max(1_000_000, 2 * sizes[-1]))}
    os.environ.update(limits)
    pool = {"adapter": "bench_lib.programs.shop_tools", "cwd": str(SCRIPTS), "python": sys.executable}
    with (
        LocalCluster(1, binary=binary, environment=limits) as cluster,
        cluster.connect(timeout_s=TIMEOUT_S) as client,
    ):
        client.put_pool("shop", {**PROJECT, **pool})
        for existing, size in zip([0, *sizes], sizes, strict=False):
            before_s = used_s(cluster.pids)
            gaps = grow(client, range(existing, size))
            order_ms = 1000 * (used_s(cluster.pids) - before_s) / (size - existing)
            cells["CPU time per order, with workers"].append(f"{order_ms:.2f} ms")
            cells["The node's memory"].append(f"{resident_mb(cluster.pids[0])} MB")
            checkpoint = json.loads(run(binary, cluster, "log", "checkpoint"))
            cells["Events"].append(f"{checkpoint['size']:,}")
            for question, expected in QUESTIONS.items():
                began = time.perf_counter()
                answer = ask(cluster, binary, question.format_map(gaps), expected.format_map(gaps))
                cell = f"{1000 * (time.perf_counter() - began):,.0f} ms"
                cell += f", {answer.memory_mb} MB" if answer.memory_mb else ""
                cells[f"`{question}`"].append(cell if answer.is_right else f"{cell}, WRONG")
        for operation, cell in faults(binary, cluster) if with_faults else ():
            print(f"{operation}: {cell}", file=sys.stderr)
            cells[operation] = [""] * (len(sizes) - 1) + [cell]
    return cells


def main(parser: argparse.ArgumentParser) -> None:
    """Measure each program at each size, and print one table."""
    add_binary(parser)
    parser.add_argument("other", nargs="?", metavar="OTHER", help="a program to compare it with")
    parser.add_argument("--orders", default="4000,40000", help="numbers of orders (4000,40000)")
    parser.add_argument("--faults", action="store_true", help="then add, kill, replace and restore nodes")
    options = parser.parse_args()
    sizes = sorted(map(int, options.orders.split(",")))
    sides = {"": measure(options.binary, sizes, with_faults=options.faults)}
    if options.other:
        sides[", other"] = measure(options.other, sizes, with_faults=options.faults)
    columns = [f"{size:,} orders{side}" for side in sides for size in sizes]
    print("| |", " | ".join(columns), "|\n|---|" + "--:|" * len(columns))
    for row in sides[""]:
        print(f"| {row} |", " | ".join(cell for cells in sides.values() for cell in cells[row]), "|")
    if any(cell.endswith("WRONG") for cells in sides[""].values() for cell in cells):
        raise SystemExit("error: some answers are wrong")
