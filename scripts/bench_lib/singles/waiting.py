"""Measure what jobs in `wait_for` cost, and how quickly a write wakes one.

Two clusters take turns: one has many waiting jobs, and the other has none.
"""

from __future__ import annotations

import argparse
import time
from contextlib import ExitStack
from statistics import median

from snakepit import Client, LocalCluster, Session, durable, workflow

from bench_lib.host.processes import used_s
from bench_lib.singles import add_binary
from bench_lib.tables.ratios import in_turn

JOBS_PER_SESSION = 50
BACKLOG_MAX = 1000
IDLE_S = 10
SETS = 300
WAKES = 100


@durable
def wait(session: Session, name: str) -> float:
    """Return when the attempt began that found the answer. Without a name, don't wait."""
    began = time.perf_counter()
    if name:
        session.wait_for(name, timeout_s=86400)
    return began


@workflow
def suspend(session: Session, name: str) -> None:
    """Wait as a workflow."""
    session.wait_for(name, timeout_s=86400)


def fill(client: Client, tool: str, count: int) -> None:
    """Submit jobs, and return when all of them are waiting."""
    for first in range(0, count, JOBS_PER_SESSION):
        with client.create_session(f"s{first}").transaction() as transaction:
            for number in range(first, min(count, first + JOBS_PER_SESSION)):
                last = transaction.submit(tool, name=f"v{number}")
        while first % BACKLOG_MAX == 0 and last.status().state in ("ready", "running"):
            time.sleep(0.05)
    while next(client.jobs(state=("ready", "running")), None):
        time.sleep(0.2)


def set_ms(session: Session) -> float:
    """Return the median latency of a set."""
    times = []
    for number in range(SETS):
        began = time.perf_counter()
        session.set("x", number)
        times.append(time.perf_counter() - began)
    return 1000 * median(times)


def start_ms(session: Session, name: str) -> float:
    """Return the time from a write to the start of the job that it wakes, or without a name from a submit."""
    if name:
        session[name] = None
        job = session.submit("wait", name=name)
        while job.status().state != "waiting":
            time.sleep(0.005)
    time.sleep(0.02)
    began = time.perf_counter()
    if name:
        session.set(name, True)
    else:
        job = session.submit("wait", name="")
    return 1000 * (float(job.result()) - began)


def main(parser: argparse.ArgumentParser) -> None:
    """Fill one cluster, and compare it with the other."""
    add_binary(parser)
    parser.add_argument("--jobs", type=int, default=100_000, help="the number of waiting jobs (100000)")
    parser.add_argument("--nodes", type=int, default=3, help="the nodes of each cluster (3)")
    parser.add_argument("--rounds", type=int, default=20, help="the rounds of sets (20)")
    parser.add_argument("--workflows", action="store_true", help="make the waiting jobs workflows")
    options = parser.parse_args()
    workers = 8 if options.workflows else 1
    with ExitStack() as stack:
        clusters, sessions = {}, {}
        for name, count in (("waiting", options.jobs), ("empty", 0)):
            cluster = LocalCluster(options.nodes, binary=options.binary, adapter=__name__, workers=workers)
            clusters[name] = stack.enter_context(cluster)
            client = stack.enter_context(cluster.connect(timeout_s=120))
            fill(client, "suspend" if options.workflows else "wait", count)
            sessions[name] = client.create_session("s0")
            sessions[name]["x"] = 0
            busy = sum(worker.state == "busy" for worker in client.workers())
            print(f"{count:,} waiting jobs: {busy} busy workers", flush=True)
        time.sleep(IDLE_S)
        before = {name: used_s(cluster.pids) for name, cluster in clusters.items()}
        time.sleep(IDLE_S)
        for name, cluster in clusters.items():
            print(f"idle nodes, {name}: {(used_s(cluster.pids) - before[name]) / IDLE_S:.1%} of a core")
        rounds = [
            {name: set_ms(sessions[name]) for name in in_turn(list(sessions), turn)}
            for turn in range(options.rounds)
        ]
        ratios = [times["waiting"] / times["empty"] for times in rounds]
        print(f"set latency, waiting / empty: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        session = sessions["waiting"]
        starts = [(start_ms(session, f"w{turn}"), start_ms(session, "")) for turn in range(WAKES)]
        wake_ms, submit_ms = map(median, zip(*starts, strict=True))
        print(f"start of a job: {wake_ms:.1f} ms after a write, {submit_ms:.1f} ms after a submit")
