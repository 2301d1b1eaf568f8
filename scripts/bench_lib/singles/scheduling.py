"""Measure how one user's faults affect another user, and the throughput of quick calls and jobs.

Ann's calls time out, and her jobs hang or crash their worker. Bob submits retryable jobs and makes calls in
the same pool. With several programs, the first is the reference for throughput.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from threading import Event

from snakepit import CallOptions, Client, LocalCluster, Session, Transaction, errors, tool

from bench_lib.tables.ratios import in_turn, ratio

JOBS_TIMEOUT_S = 120
CALLERS = 16


@tool("Sleep, and then optionally kill the worker.", idempotent=True)
def work(seconds: float = 0, crashes: bool = False) -> None:
    """With the defaults, this is an empty tool."""
    if seconds:
        time.sleep(seconds)
    if crashes:
        os._exit(9)


@tool("Increment a variable.")
def count(session: Transaction) -> None:
    """An atomic tool."""
    session["count"] = session.get("count", 0) + 1


def wait_until(condition: Callable[[], object], timeout_s: float = JOBS_TIMEOUT_S) -> float:
    """Return the time at which the condition holds, or at which the timeout has passed."""
    deadline = time.monotonic() + timeout_s
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.02)
    return time.monotonic()


@contextlib.contextmanager
def pool(binary: str, nodes: int, slots: int) -> Iterator[LocalCluster]:
    """A cluster with one worker on each node."""
    definition = {"adapter": __name__, "size": 1, "python": sys.executable, "cwd": sys.path[0]}
    definition |= {"slots": slots, "concurrency": "thread" if slots > 1 else "process"}
    with LocalCluster(nodes, binary=binary) as cluster, cluster.connect() as client:
        client.put_pool("bench", definition)
        wait_until(lambda: sum(worker.state == "ready" for worker in client.workers()) == nodes)
        yield cluster


def keep_calling(client: Client, stop: Event, seconds: float, timeout_s: float) -> Counter[str]:
    """Return how the calls have ended."""
    outcomes: Counter[str] = Counter()
    while not stop.wait(0.2):
        try:
            client.call("work", options=CallOptions(timeout_s=timeout_s), seconds=seconds)
        except errors.SnakepitError as error:
            outcomes[type(error).__name__] += 1
        else:
            outcomes["ok"] += 1
    return outcomes


def isolation(binary: str, slots: int) -> str:
    """Run Bob's work beside Ann's, and then kill a worker that has only Bob's jobs."""
    with (
        pool(binary, 1, slots) as cluster,
        cluster.connect(principal="ann") as ann,
        cluster.connect(principal="bob") as bob,
        ThreadPoolExecutor() as threads,
    ):
        stop = Event()
        threads.submit(keep_calling, ann, stop, 3_600, 0.25)
        calls = threads.submit(keep_calling, bob, stop, 0.01, 30)
        ann.submit("work", seconds=0.5, crashes=True)
        ann.submit("work", seconds=3_600, timeout_s=1)
        began = time.monotonic()
        jobs = [bob.submit("work", seconds=2) for _ in range(2 * slots)]
        ended = wait_until(lambda: not any(job.principal == "bob" for job in bob.jobs(state="open")))
        stop.set()
        succeeded = sum(job.status().state == "succeeded" for job in jobs)
        summary = f"{succeeded} of {len(jobs)} jobs in {ended - began:.0f} s; calls: {dict(calls.result())}"
    with pool(binary, 1, slots) as cluster, cluster.connect() as client:

        def running(other_than: int = 0) -> list[int]:
            return [
                it.running
                for it in client.workers()
                if it.pid != other_than and it.state in ("ready", "busy")
            ]

        busy = [max(1, slots - 1)]
        for _ in range(busy[0]):
            client.submit("work", seconds=3_600)
        wait_until(lambda: running() == busy)
        [worker] = client.workers()
        os.kill(worker.pid, signal.SIGKILL)
        ready = wait_until(lambda: running(worker.pid))
        restarted = wait_until(lambda: running(worker.pid) == busy, 10)
        client.session(next(iter(client.jobs())).session_id).delete_session()
    return f"{summary}; restart {restarted - ready:.2f} s after the new worker"


def calls_per_s(client: Client, sessions: list[Session], name: str) -> float:
    """Let each caller make a fixed number of calls."""

    def call(session: Session) -> None:
        for _ in range(40):
            client.call(name, session if name == "count" else None)

    began = time.monotonic()
    with ThreadPoolExecutor(len(sessions)) as threads:
        list(threads.map(call, sessions))
    return 40 * len(sessions) / (time.monotonic() - began)


def jobs_per_s(session: Session) -> float:
    """Submit a backlog, and wait until it is done."""
    with session.transaction() as draft:
        for _ in range(500):
            draft.submit("work")
    began = time.monotonic()
    return 500 / (wait_until(lambda: not next(iter(session.jobs(state="open", page_size=1)), None)) - began)


def throughput(binaries: list[str], slots: int, rounds: int) -> None:
    """Load three nodes of each program in turn."""
    rates: dict[str, dict[int, list[float]]] = defaultdict(lambda: defaultdict(list))
    with contextlib.ExitStack() as running:
        sides = []
        for number, binary in enumerate(binaries):
            client = running.enter_context(running.enter_context(pool(binary, 3, slots)).connect())
            sides.append((number, client, [client.create_session(f"s{it}") for it in range(CALLERS)]))
        for turn in range(rounds + 1):
            for number, client, sessions in in_turn(sides, turn):
                rates["empty calls"][number].append(calls_per_s(client, sessions, "work"))
                rates["atomic calls"][number].append(calls_per_s(client, sessions, "count"))
                rates["quick jobs"][number].append(jobs_per_s(sessions[0]))
    for name, by_binary in rates.items():
        for number, values in by_binary.items():
            # The first round warms up.
            compared = ratio(values[1:], by_binary[0][1:])
            sys.stdout.write(
                f"{slots:3} slots {name:13} {median(values[1:]):7.0f}/s {compared} {binaries[number]}\n"
            )


def main(parser: argparse.ArgumentParser) -> None:
    """Run both measurements."""
    parser.add_argument("binaries", nargs="*", default=[os.environ.get("SNAKEPIT_BIN", "")], metavar="BINARY")
    parser.add_argument("--rounds", type=int, default=10, help="throughput runs of each program (10)")
    options = parser.parse_args()
    for slots in (1, 8, 100):
        sys.stdout.write(f"{slots:3} slots {isolation(options.binaries[-1], slots)}\n")
    for slots in (1, 8) if options.rounds else ():
        throughput(options.binaries, slots, options.rounds)
