"""Measure a restore that removes history, beside an ordinary restore of the same directories.

Each order has a session, a workflow with one step, and 256 random bytes. 90% of the sessions are deleted.
The shop runs on three nodes whose clocks are a day behind, so its history is old enough at once. That needs
a C compiler. Times and memory are the medians of the rounds, and sizes are those of one node.
"""

from __future__ import annotations

import argparse
import base64
import json
import multiprocessing
import os
import shutil
import struct
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from snakepit import LocalCluster, connect

from bench_lib.singles import add_binary
from bench_lib.singles.backlog import TIMEOUT_S
from bench_lib.singles.operations import run
from bench_lib.singles.shop import BATCH, session_id
from bench_lib.systems.snakepit import PROJECT
from bench_lib.systems.talk import SCRIPTS

REMOVAL = ("--remove-before", "1h")
DAY_MS = 86_400_000


def clock_behind(folder: Path) -> dict[str, str]:
    """Return the variables with which a process's clock is a day behind."""
    library, fields = folder / "faults.so", folder / "faults"
    source = SCRIPTS.parent / "cluster-tests/src/faults.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source], check=True)  # noqa: S607
    fields.write_bytes(struct.pack("=q56x", -DAY_MS))
    return {"LD_PRELOAD": str(library), "SNAKEPIT_FAULTS": str(fields), "SNAKEPIT_SYNCED": os.devnull}


def place_orders(endpoints: Sequence[str], count: int) -> None:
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


def build_shop(binary: str, folder: Path, orders: int) -> None:
    """Leave a stopped cluster in `old`, and its backup. One node takes the orders, which is quicker."""
    environment = clock_behind(folder) | {"SNAKEPIT_LIMITS__SESSIONS_MAX": str(max(100_000, orders))}
    pool = {"adapter": "bench_lib.programs.shop_tools", "cwd": str(SCRIPTS), "python": sys.executable}
    with LocalCluster(1, binary=binary, dir=folder / "old", environment=environment) as cluster:
        with cluster.connect(timeout_s=TIMEOUT_S) as client:
            client.put_pool("shop", {**PROJECT, **pool, "size": 1})
        # A child's peak memory starts at that of its parent, so this process must stay small.
        buyer = multiprocessing.get_context("spawn").Process(
            target=place_orders, args=(cluster.endpoints, orders)
        )
        buyer.start()
        buyer.join()
        if buyer.exitcode:
            raise SystemExit("error: some orders have failed")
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


def outage(binary: str, folder: Path) -> dict[str, str]:
    """Follow the manual's procedure for one machine, and back up the result."""

    def command(*words: str | Path) -> bytes:
        return subprocess.run([binary, *words, "-o", "json"], check=True, capture_output=True).stdout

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


def size(folder: Path) -> str:
    """Return the size of all files. Snapshots are hard links, and count once."""
    files = (file.stat() for file in folder.rglob("*") if file.is_file())
    return f"{sum({file.st_ino: file.st_size for file in files}.values()) / 10**6:.1f} MB"


def measure(binary: str, orders: int, rounds: int) -> tuple[dict[str, str], float]:
    """Return the cells of one column, and the rewrite's memory."""
    with TemporaryDirectory(prefix="snakepit-") as name:
        folder = Path(name)
        build_shop(binary, folder, orders)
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
        return cells | outage(binary, folder), rewrite_mb


def main(parser: argparse.ArgumentParser) -> None:
    """Measure each size, and print one table."""
    add_binary(parser)
    parser.add_argument("--orders", default="4000,40000", help="numbers of orders (4000,40000)")
    parser.add_argument("--rounds", type=int, default=3, help="restores of each kind (3)")
    options = parser.parse_args()
    sizes = sorted(map(int, options.orders.split(",")))
    binary = str(Path(options.binary).resolve())
    results = [measure(binary, orders, options.rounds) for orders in sizes]
    print("| |", " | ".join(f"{orders:,} orders" for orders in sizes), "|\n|---|" + "--:|" * len(sizes))
    for row in results[0][0]:
        print(f"| {row} |", " | ".join(cells[row] for cells, _ in results), "|")
    ratios = (f"{memory_mb / results[0][1]:.1f}x" for _, memory_mb in results)
    print(f"| Memory, against {sizes[0]:,} orders |", " | ".join(ratios), "|")
