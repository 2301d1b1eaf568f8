"""Measure a restore that removes history, beside an ordinary restore of the same directories.

Each order has a session, a workflow with one step, and 256 random bytes. 90% of the sessions are deleted.
The second case has finished jobs without a session, each with a marker and 256 random bytes, and one open
job for every 40. It fails if a file of the new nodes has the marker, or an open job doesn't run exactly once.
Both run on three nodes whose clocks are behind, so their history is old enough at once. That needs a C
compiler. Times and memory are the medians of the rounds, and sizes are those of one node.
"""

from __future__ import annotations

import argparse
import base64
import importlib
import json
import multiprocessing
import os
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from snakepit import LocalCluster, connect

from bench_lib.singles import add_binary
from bench_lib.singles.backlog import TIMEOUT_S
from bench_lib.singles.operations import run
from bench_lib.singles.shop import BATCH, session_id
from bench_lib.systems.snakepit import PROJECT
from bench_lib.systems.talk import SCRIPTS

# A period would count back from the end of the old cluster, whose clock is behind.
REMOVAL = ("--remove-before", (datetime.now(UTC) - timedelta(hours=1)).isoformat())
DAY_MS = 86_400_000
# Finished jobs stay for seven days, whatever the cut.
DAYS_BEHIND = 8
FINISHED_PER_OPEN = 40


def in_child(function: Callable[..., Any], *arguments: object) -> Any:
    """Call a function in another process. A child's peak memory starts at ours, so we must stay small."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()


def markers() -> ModuleType:
    """Return the tests' module for markers that can be found in compressed files."""
    sys.path.append(str(SCRIPTS.parent / "python"))
    return importlib.import_module("tests.markers.compressed")


def marked_jobs(*folders: Path) -> set[str]:
    """Return the kinds of jobs, finished or open, whose markers are in any decompressed file."""
    return set(markers().in_files(("finished", "open"), *folders))


def clock_behind(folder: Path) -> dict[str, str]:
    """Return the variables with which a process's clock is behind."""
    library, fields = folder / "faults.so", folder / "faults"
    source = SCRIPTS.parent / "cluster-tests/src/faults.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source], check=True)  # noqa: S607
    fields.write_bytes(struct.pack("=q56x", -DAYS_BEHIND * DAY_MS))
    return {"LD_PRELOAD": str(library), "SNAKEPIT_FAULTS": str(fields), "SNAKEPIT_SYNCED": os.devnull}


def place_orders(endpoints: Sequence[str], count: int, _folder: Path) -> None:
    """Place the orders, and delete nine of ten when they have finished."""

    def place(number: int) -> None:
        session = client.create_session(session_id(number))
        session["address"] = base64.b64encode(os.urandom(192)).decode()
        session.submit("order", job_name="order", fate="finishes").result(TIMEOUT_S)
        if number % 10:
            session.delete_session()

    with connect(endpoints, timeout_s=TIMEOUT_S) as client, ThreadPoolExecutor(32) as threads:
        for start in range(0, count, BATCH):
            list(threads.map(place, range(start, min(count, start + BATCH))))


def send_mail(endpoints: Sequence[str], count: int, folder: Path) -> None:
    """Finish jobs without a session, and leave delayed ones between them."""
    finished, pending = map(markers().mark, ("finished", "open"))

    def send(number: int) -> None:
        client.submit("mail", to=finished + base64.b64encode(os.urandom(192)).decode()).result(TIMEOUT_S)
        if number % FINISHED_PER_OPEN == 0:
            client.submit("mail", to=f"{pending}-{number}", outbox=str(folder / "outbox"), delay_s=86400)

    with connect(endpoints, timeout_s=TIMEOUT_S) as client, ThreadPoolExecutor(32) as threads:
        for start in range(0, count, BATCH):
            list(threads.map(send, range(start, min(count, start + BATCH))))


def build_shop(binary: str, folder: Path, fill: Callable[..., None], count: int) -> None:
    """Leave a stopped cluster in `old`, and its backup. One node takes the work, which is quicker."""
    environment = clock_behind(folder) | {"SNAKEPIT_LIMITS__SESSIONS_MAX": str(max(100_000, count))}
    pool = {"adapter": "bench_lib.programs.shop_tools", "cwd": str(SCRIPTS), "python": sys.executable}
    with LocalCluster(1, binary=binary, dir=folder / "old", environment=environment) as cluster:
        with cluster.connect(timeout_s=TIMEOUT_S) as client:
            client.put_pool("shop", {**PROJECT, **pool, "size": 1})
        in_child(fill, cluster.endpoints, count, folder)
        run(binary, cluster, "backup", str(folder / "old-backup"))
        add: list[str | Path] = [
            binary,
            "cluster",
            "add",
            "--nodes",
            "2",
            "--dir",
            cluster.dir,
            "--wait",
            "10m",
        ]
        subprocess.run(add, env=os.environ | environment, check=True, capture_output=True)


def output_of(binary: str, *words: str | Path) -> bytes:
    """Run a command, and return its JSON."""
    return subprocess.run([binary, *words, "-o", "json"], check=True, capture_output=True).stdout


def restore(binary: str, folder: Path, target: Path, options: Sequence[str]) -> tuple[float, float]:
    """Restore from a majority of the directories. Return the seconds, and the peak memory in MB."""
    shutil.rmtree(target, ignore_errors=True)
    node = {"ID": "1", "CLUSTER_ID": "shop", "DATA_DIR": str(target)}
    environment = {f"SNAKEPIT_NODE__{name}": value for name, value in node.items()}
    words: list[str | Path] = [
        binary,
        "restore",
        folder / "old/node-1/data",
        folder / "old/node-2/data",
        *options,
    ]
    began = time.perf_counter()
    with (
        (folder / "output").open("w") as output,
        subprocess.Popen(words, env=environment, stdout=output, stderr=output) as process,
    ):
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit((folder / "output").read_text())
    return time.perf_counter() - began, usage.ru_maxrss * 1024 / 10**6


def outage(binary: str, folder: Path, _orders: int) -> dict[str, str]:
    """Follow the manual's procedure for one machine, and back up the result."""

    def command(*words: str | Path) -> bytes:
        return output_of(binary, *words)

    def cluster(verb: str, name: str, *words: str | Path) -> bytes:
        return command("cluster", verb, "--dir", folder / name, *words)

    try:
        endpoints = json.loads(cluster("up", "old", "--detach", "--wait", "10m"))["endpoints"]
        command("job", "pause", "--wait", "--endpoints", endpoints)
        began = time.perf_counter()
        cluster("down", "old")
        cluster("up", "new", "--from", folder / "old", *REMOVAL, "--detach", "--wait", "10m")
        command("var", "set", "status", "shipped", "--session", session_id(0), "--endpoints", endpoints)
        seconds = time.perf_counter() - began
        command("backup", folder / "new-backup", "--endpoints", endpoints)
    finally:
        for name in ("old", "new"):
            subprocess.run(
                [binary, "cluster", "down", "--dir", folder / name], check=False, capture_output=True
            )
    return {
        "Backup, before and after": f"{size(folder / 'old-backup')}, {size(folder / 'new-backup')}",
        "Time without writes, until three nodes and their workers are ready": f"{seconds:.1f} s",
    }


def finish_jobs(binary: str, folder: Path, finished: int) -> dict[str, str]:
    """Start three new nodes, let the open jobs finish, and search the files. Exit if a check fails."""
    new, numbers = folder / "new", range(0, finished, FINISHED_PER_OPEN)
    try:
        source: list[str | Path] = ["--from", folder / "old", *REMOVAL]
        started = output_of(binary, "cluster", "up", "--dir", new, *source, "--detach", "--wait", "10m")
        endpoints = json.loads(started)["endpoints"]
        with connect(endpoints, timeout_s=TIMEOUT_S) as client:
            jobs = [client.job(job.id) for job in client.jobs()]
            client.resume_jobs()
            for job in jobs:
                job.result(TIMEOUT_S)
        output_of(binary, "backup", folder / "new-backup", "--endpoints", endpoints)
    finally:
        subprocess.run([binary, "cluster", "down", "--dir", new], check=False, capture_output=True)
    runs = sorted(int(line.rpartition("-")[2]) for line in (folder / "outbox").read_text().split())
    if len(jobs) != len(numbers) or runs != list(numbers):
        raise SystemExit(f"error: of {len(numbers)} open jobs, {len(jobs)} were listed, and {len(runs)} ran")
    # The ordinary restore shows that the search works.
    found = [in_child(marked_jobs, *it) for it in ([folder / "ordinary"], [new, folder / "new-backup"])]
    if found != [{"finished", "open"}, {"open"}]:
        raise SystemExit(f"error: the files have markers of {found[0]} before, and of {found[1]} afterwards")
    return {
        "Backup, before and after": f"{size(folder / 'old-backup')}, {size(folder / 'new-backup')}",
        "Open jobs that finished once": f"all {len(runs):,}",
        "Finished jobs' markers in the new nodes' files": "none",
    }


# How each case fills the old cluster, and what it does after the timed restores.
CASES = {"orders": (place_orders, outage), "jobs": (send_mail, finish_jobs)}


def size(folder: Path) -> str:
    """Return the size of all files. Snapshots are hard links, and count once."""
    files = (file.stat() for file in folder.rglob("*") if file.is_file())
    return f"{sum({file.st_ino: file.st_size for file in files}.values()) / 10**6:.1f} MB"


def measure(binary: str, case: str, count: int, rounds: int) -> tuple[dict[str, str], float]:
    """Return the cells of one column, and the rewrite's memory."""
    with TemporaryDirectory(prefix="snakepit-") as name:
        folder, (fill, finish) = Path(name), CASES[case]
        build_shop(binary, folder, fill, count)
        sides = {"ordinary": (), "rewritten": REMOVAL}
        runs = [[restore(binary, folder, folder / it, sides[it]) for it in sides] for _ in range(rounds)]
        (plain_s, plain_mb), (rewrite_s, rewrite_mb) = (
            map(median, zip(*side, strict=True)) for side in zip(*runs, strict=True)
        )
        cells = {
            "Ordinary restore": f"{plain_s:.2f} s, {plain_mb:.0f} MB",
            "With `--remove-before`": f"{rewrite_s:.2f} s, {rewrite_mb:.0f} MB",
            "Time, against the ordinary restore": f"{rewrite_s / plain_s:.1f}x",
            "Data directory, before": size(folder / "old/node-1/data"),
            "After an ordinary restore": size(folder / "ordinary"),
            "After the removal": size(folder / "rewritten"),
        }
        return cells | finish(binary, folder, count), rewrite_mb


def print_table(binary: str, case: str, sizes: Sequence[int], rounds: int) -> None:
    """Measure each size of a case."""
    results = [measure(binary, case, count, rounds) for count in sizes]
    print("| |", " | ".join(f"{count:,} {case}" for count in sizes), "|\n|---|" + "--:|" * len(sizes))
    for row in results[0][0]:
        print(f"| {row} |", " | ".join(cells[row] for cells, _ in results), "|")
    ratios = (f"{memory_mb / results[0][1]:.1f}x" for _, memory_mb in results)
    print(f"| Memory, against {sizes[0]:,} {case} |", " | ".join(ratios), "|\n", flush=True)


def main(parser: argparse.ArgumentParser) -> None:
    """Print one table for each case."""
    add_binary(parser)
    parser.add_argument("--case", choices=CASES, help="measure only this case")
    parser.add_argument(
        "--sizes", default="4000,40000", help="numbers of orders or finished jobs (4000,40000)"
    )
    parser.add_argument("--rounds", type=int, default=3, help="restores of each kind (3)")
    options = parser.parse_args()
    sizes = sorted(map(int, options.sizes.split(",")))
    for case in [options.case] if options.case else CASES:
        print_table(str(Path(options.binary).resolve()), case, sizes, options.rounds)
