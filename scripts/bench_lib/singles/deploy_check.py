"""Measure a deploy while many workflows are open, by default with ten entries in each journal.

The target is to check 10,000 within a minute. For a deploy without open jobs, see `scripts/bench deploy`.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from snakepit import LocalCluster

from bench_lib.singles import add_binary

MANIFEST = """
[project]
name = "shop"
version = "1"

[tool.snakepit]
adapter = "shop"
"""
TOOLS = """
from snakepit import Session, step, workflow

@step
def work(order: int, part: int) -> dict:
    return {"order": order, "part": part}

@workflow
def fulfil(session: Session, order: int) -> None:
    for part in range(STEPS):
        work(order, part)
    session.add("waiting", 1)
    session.wait_for("go", timeout_s=86400)
"""
JOBS_PER_SESSION = 100
NEWEST_JOBS = 50


def main(parser: argparse.ArgumentParser) -> None:
    """Print the time and peak memory of a harmless deploy, and of those that break some or all jobs."""
    add_binary(parser)
    parser.add_argument("--jobs", type=int, default=10_000, help="number of open workflows (10000)")
    parser.add_argument("--nodes", type=int, default=3, help="number of nodes (3)")
    parser.add_argument("--steps", type=int, default=4, help="steps per workflow, at least 1 (4)")
    parser.add_argument("--only", choices=("harmless", "newest", "all"), help="measure only this change")
    options = parser.parse_args()
    binary = str(Path(options.binary).resolve())
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(
            options.nodes, binary=binary, environment={"SNAKEPIT_PYTHON": sys.executable}
        ) as cluster,
    ):
        Path(folder, "pyproject.toml").write_text(MANIFEST)

        def deploy(label: str, code: str) -> None:
            Path(folder, "shop.py").write_text(code.replace("STEPS", str(options.steps)))
            words = [binary, "deploy", folder, "--endpoints", ",".join(cluster.endpoints)]
            _measure(label, words, cluster.pids[0])

        deploy("no open jobs", TOOLS)
        _open_workflows(cluster, options.jobs)
        is_newest = f"order >= {options.jobs - NEWEST_JOBS}"
        changes = {
            "harmless": ("harmless change", TOOLS + "    work(order, STEPS)\n"),
            # Their journals are as long as all others, so only their age sets them apart.
            "newest": (
                f"change that breaks the newest {NEWEST_JOBS}",
                TOOLS.replace("work(order, part)", f"work(order, -1 if {is_newest} else part)"),
            ),
            "all": ("breaking change", TOOLS.replace("STEPS", "STEPS + 1")),
        }
        for name, (label, code) in changes.items():
            if options.only in (None, name):
                deploy(label, code)


def _open_workflows(cluster: LocalCluster, count: int) -> None:
    with cluster.connect() as client:
        for first in range(0, count, JOBS_PER_SESSION):
            session = client.create_session(f"shop-{first:09}")
            session["waiting"] = 0
            orders = range(first, min(count, first + JOBS_PER_SESSION))
            with session.transaction() as transaction:
                for order in orders:
                    transaction.submit("fulfil", order=order)
            deadline = time.monotonic() + 120
            while session["waiting"] < len(orders):
                assert time.monotonic() < deadline, f"the workflows of {session.id} don't reach their wait"
                time.sleep(0.02)


def _measure(label: str, command: list[str], node: int) -> None:
    before_mib = node_mib = _rss_mib(node)
    worker_mib = 0
    began = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            node_mib = max(node_mib, _rss_mib(node))
            # Threads and workers come and go.
            with contextlib.suppress(OSError):
                for children in Path(f"/proc/{node}/task").glob("*/children"):
                    for pid in children.read_text().split():
                        if b"SNAKEPIT_PROCESS=check" in Path(f"/proc/{pid}/environ").read_bytes():
                            worker_mib = max(worker_mib, _rss_mib(int(pid)))
            time.sleep(0.1)
        printed = process.communicate()[1]
    print(
        f"{label}: {time.perf_counter() - began:.1f} s, exit code {process.returncode}, "
        f"node 1 from {before_mib} to {node_mib} MiB, its one-shot worker {worker_mib} MiB"
    )
    for summary in re.findall(
        r"\d+ (?:open jobs? passed|jobs? of [^,]*)|checked \d+ of .*|stopped by .*", printed
    ):
        print(f"  {summary}")


def _rss_mib(pid: int) -> int:
    found = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) >> 10 if found else 0
