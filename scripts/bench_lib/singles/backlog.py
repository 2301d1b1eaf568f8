"""Measure what a bystander waits for beside somebody else's backlog, on three nodes with a project's pool.

Every 100 ms, the bystander starts a set, and a one-token chat turn or an empty job. Each latency counts from
the planned start. The backlogs are slow jobs that use no CPU, of another tool or of the bystander's own, and
workflows whose timers fire together before five steps. To compare their durations, add --unpaced.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import random
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from snakepit import AsyncClient, AsyncSession, Client, connect
from snakepit._local import _ports

from bench_lib.cells import NODES
from bench_lib.programs.driver import quantile_us
from bench_lib.singles import add_project
from bench_lib.systems.postgres import TEMPORARY
from bench_lib.systems.snakepit import Cluster, Project
from bench_lib.systems.system import running

INTERVAL_S = 0.1
POLL_INTERVAL_S = 0.25
TIMEOUT_S = 300
JOBS_PER_SESSION = 50
# Enough that a turn doesn't wait for the previous one of its own chat.
CHATS = 300
# The tools of a slow backlog and of the bystander.
SLOW_ROWS = {"other": ("slow", "answer"), "same-job": ("slow", "slow"), "same-chat": ("answer", "answer")}
COLUMNS = "Beside | Set p50, p99 (ms) | p50 / idle | Response p50, p99 (ms) | p50 / idle | Time (s) | Entries"


def submit(client: Client, tool: str, arguments: Sequence[dict[str, Any]]) -> None:
    """Submit one job for each set of arguments."""
    # The turns of one chat would run one at a time.
    count = 1 if tool == "answer" else JOBS_PER_SESSION
    for first in range(0, len(arguments), count):
        with client.create_session(f"{tool}-{first}").transaction() as transaction:
            for keywords in arguments[first : first + count]:
                transaction.submit(tool, **keywords)


def wait_for_jobs(client: Client, tool: str, states: Sequence[str] = ("open",)) -> None:
    """Return when no job of a tool is in these states."""
    while next(client.jobs(tool=tool, state=states, page_size=1), None):
        time.sleep(POLL_INTERVAL_S)


async def observe(
    client: AsyncClient, chats: Sequence[AsyncSession], work: Awaitable[None], tool: str = "answer"
) -> tuple[list[float], list[float], float]:
    """Return the latencies of sets and of a tool's first responses during some work, and its duration."""
    sets: list[float] = []
    tokens: list[float] = []

    async def write(due: float) -> None:
        await chats[0].set("x", due)
        sets.append(time.perf_counter() - due)

    async def turn(chat: AsyncSession, due: float) -> None:
        arrivals = [time.perf_counter() async for _ in client.stream("answer", chat.id, text="hello")]
        tokens.append(arrivals[0] - due)

    async def job(chat: AsyncSession, due: float) -> None:
        await client.call(tool, chat.id, seconds=0)
        tokens.append(time.perf_counter() - due)

    request = turn if tool == "answer" else job
    task = asyncio.ensure_future(work)
    began = due = time.perf_counter()
    rotation = itertools.cycle(chats[1:])
    async with asyncio.TaskGroup() as requests:
        while not task.done():
            requests.create_task(write(due))
            requests.create_task(request(next(rotation), due))
            due += INTERVAL_S
            await asyncio.sleep(due - time.perf_counter())
    await task
    return sorted(sets), sorted(tokens), due - began


async def measure(cluster: Cluster, batch: Client, flags: argparse.Namespace) -> None:
    """Print one row for the idle cluster, and one for each backlog."""
    idle_s: dict[int, float] = {}

    async def add_row(name: str, work: Awaitable[None], tool: str = "answer") -> None:
        entries = cluster.counters()["entries"]
        sets, tokens, duration_s = await observe(client, chats, work, tool)
        row: list[object] = [name]
        for column, times in enumerate((sets, tokens)):
            row.append(", ".join(f"{quantile_us(times, it) / 1000:.0f}" for it in (0.5, 0.99)))
            row.append(f"{median(times) / idle_s.setdefault(column, median(times)):.1f}")
        row += [f"{duration_s:.1f}", cluster.counters()["entries"] - entries]
        print("|", " | ".join(map(str, row)), "|", flush=True)

    def submit_slow_jobs(tool: str) -> None:
        generator = random.Random(0)  # noqa: S311
        times = [flags.job_seconds * generator.uniform(0.75, 1.25) for _ in range(flags.jobs)]
        # Submitting many chats takes so long that the first ones would end before the pools are full.
        batch.pause_jobs()
        submit(batch, tool, [{"seconds": seconds} for seconds in times])
        batch.resume_jobs()

    async with AsyncClient(cluster.endpoints, principal="bystander", timeout_s=TIMEOUT_S) as client:
        chats = await asyncio.gather(*(client.create_session(f"chat-{it}") for it in range(CHATS)))
        batch.create_session(chats[0].id)["x"] = 0.0
        await observe(client, chats, asyncio.sleep(2))
        print(f"| {COLUMNS} |", "|---" * (COLUMNS.count("|") + 1) + "|", sep="\n")
        await add_row("Nothing", asyncio.sleep(flags.idle))
        for row in flags.rows if flags.jobs else ():
            theirs, own = SLOW_ROWS[row]
            await asyncio.to_thread(submit_slow_jobs, theirs)
            work = asyncio.to_thread(wait_for_jobs, batch, theirs)
            await add_row(f"{flags.jobs:,} slow jobs, {row}", work, own)
        if flags.timers:
            due = time.time() + flags.timer_seconds
            await asyncio.to_thread(submit, batch, "timer", [{"due": due}] * flags.timers)
            await asyncio.to_thread(wait_for_jobs, batch, "timer", ("ready", "running"))
            if time.time() > due:
                raise SystemExit("error: the timers fired before all were set; hint: raise --timer-seconds")
            await asyncio.sleep(due - time.time())
            await add_row(f"{flags.timers:,} timers", asyncio.to_thread(wait_for_jobs, batch, "timer"))
    if failed := next(batch.jobs(state="failed"), None):
        raise SystemExit(f"error: a job has failed: {failed}")


def main(parser: argparse.ArgumentParser) -> None:
    """Start a cluster, and measure it."""
    add_project(parser)
    add = parser.add_argument
    add("--python", default=sys.executable, help="the workers' Python, if the binary is another release's")
    add("--idle", type=float, default=5.0, help="seconds without a backlog (5)")
    add("--jobs", type=int, default=1200, help="slow jobs; 0 skips them (1200)")
    add("--rows", nargs="+", choices=SLOW_ROWS, default=SLOW_ROWS, help="their tool (all three)")
    add("--job-seconds", type=float, default=20.0, help="their mean duration (20)")
    add("--timers", type=int, default=5000, help="workflows with a timer; 0 skips them (5000)")
    add("--timer-seconds", type=float, default=40.0, help="the time to start them all (40)")
    add("--unpaced", action="store_true", help="set slots_for_calls, which turns off the limits on backlogs")
    flags = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TEMPORARY)))
        port = _ports.reserve_base(NODES, stack)
        binary = Path(flags.binary).resolve()
        settings = [*flags.set, *(["slots_for_calls=1"] if flags.unpaced else [])]
        cluster = Project(
            binary, port, dict(flags.env), settings, module="backlog_tools", packages=(), python=flags.python
        )
        stack.enter_context(running(cluster, folder, keep=False))
        batch = stack.enter_context(connect(cluster.endpoints, timeout_s=TIMEOUT_S))
        asyncio.run(measure(cluster, batch, flags))
