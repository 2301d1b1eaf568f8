"""Measure how long work that needs new code waits while two of a fleet's three workers have the old code."""

from __future__ import annotations

import contextlib
import re
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from snakepit import Client, Session

from bench_lib.host.processes import Child

RATED_JOBS = 40
TIMEOUT_S = 300
# The nodes have exchanged their reports by then, and have forgotten the previous workers.
SETTLE_S = 3
MANIFEST = '[project]\nname = "shop"\n[tool.snakepit]\nadapter = "versions"\n'
# All processes of a machine share the monotonic clock.
SOURCE = """
import time, snakepit

@snakepit.durable
def mail(to: str{parameter}) -> float:
    return time.monotonic()

@snakepit.durable(rate="5/s")
def text(to: str{parameter}) -> float:
    return time.monotonic()

@snakepit.step
def thank() -> None:
    pass

@snakepit.step
def ship() -> float:
    return time.monotonic()

@snakepit.workflow
def order(session: snakepit.Session) -> float:
    {change}
    session.wait_for("paid", timeout_s=3600)
    return ship()
"""
SOURCES = {
    "old": SOURCE.format(parameter="", change=""),
    "new": SOURCE.format(parameter=', lang: str = "en"', change='if snakepit.changed("thanks"): thank()'),
}
LAYOUTS = {"Three new": ("new", "new", "new"), "Two old, one new": ("old", "old", "new")}


def measure_update(client: Client, string: str, nodes: Sequence[str], folder: Path, samples: int) -> None:
    """Print a table with a row for each layout. `string` is the connection string of the fleet's user."""
    for version, source in SOURCES.items():
        (folder / version).mkdir()
        (folder / version / "pyproject.toml").write_text(MANIFEST)
        (folder / version / "versions.py").write_text(source)
    strings = [re.sub("@[^/]*", f"@{node}", string) for node in nodes]
    # A workflow needs the new code only if it has begun there.
    with _workers(folder, ("new",), strings[:1]):
        orders = {name: _begin_orders(client, samples) for name in LAYOUTS}
    print(f'| Workers | Start, p90 (ms) | Wake, p90 (ms) | {RATED_JOBS} jobs at `rate="5/s"` (s) |')
    print("|---|--:|--:|--:|", flush=True)
    for name, versions in LAYOUTS.items():
        with _workers(folder, versions, strings):
            start_ms = _p90_ms([_start_s(client) for _ in range(samples)])
            wake_ms = _p90_ms([_wake_s(session) for session in orders[name]])
            print(f"| {name} | {start_ms:.0f} | {wake_ms:.0f} | {_rated_s(client):.1f} |", flush=True)


@contextlib.contextmanager
def _workers(folder: Path, versions: Sequence[str], strings: Sequence[str]) -> Iterator[None]:
    """Connect one worker to each node, in this order."""
    with contextlib.ExitStack() as stack:
        for version, string in zip(versions, strings, strict=True):
            command = [sys.executable, "-m", "snakepit.worker", "--project", folder / version]
            log = folder / f"{version}-{time.monotonic_ns()}.log"
            worker = Child(command, log, env={"SNAKEPIT_ENDPOINTS": string})
            stack.callback(worker.stop, 2)
            deadline = time.monotonic() + TIMEOUT_S
            while "serving pool" not in log.read_text():
                if worker.ended() or time.monotonic() > deadline:
                    raise SystemExit(f"error: a worker did not start\n{log.read_text()}")
                time.sleep(0.1)
        time.sleep(SETTLE_S)
        yield


def _begin_orders(client: Client, count: int) -> list[Session]:
    sessions = [client.create_session(f"order-{time.monotonic_ns()}") for _ in range(count)]
    jobs = [session.submit("order", job_name="order") for session in sessions]
    deadline = time.monotonic() + TIMEOUT_S
    for job in jobs:
        while job.status().state != "waiting":
            if time.monotonic() > deadline:
                raise SystemExit(f"error: a workflow did not reach its wait: {job.status().reason}")
            time.sleep(0.1)
    return sessions


def _start_s(client: Client) -> float:
    began = time.monotonic()
    return float(client.submit("mail", to="ann", lang="de").result(TIMEOUT_S)) - began


def _wake_s(session: Session) -> float:
    job, began = session.job("order"), time.monotonic()
    session["paid"] = True
    return float(job.result(TIMEOUT_S)) - began


def _rated_s(client: Client) -> float:
    began = time.monotonic()
    jobs = [client.submit("text", to="ann", lang="de") for _ in range(RATED_JOBS)]
    return max(float(job.result(TIMEOUT_S)) for job in jobs) - began


def _p90_ms(seconds: Sequence[float]) -> float:
    return 1000 * statistics.quantiles(seconds, n=10, method="inclusive")[-1]
