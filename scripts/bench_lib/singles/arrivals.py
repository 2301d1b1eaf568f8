"""Measure the time to the first token at a fixed arrival rate, on three nodes that hold many chats.

Turns arrive at random, whether or not earlier ones have finished, and each latency counts from the scheduled
arrival. The model takes 20 ms per token. The run begins right after loading, so it includes the compactions
that follow. With the defaults, it needs about 30 GB in /var/tmp.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import random
import secrets
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from snakepit import AsyncClient
from snakepit._local import _ports
from snakepit._proto.session_v1_pb2 import CommitRequest, ListChange
from snakepit._transport._methods import COMMIT
from snakepit._values._encoding import encode_item

from bench_lib.cells import NODES
from bench_lib.programs.chats import MESSAGE_CHARS, message
from bench_lib.programs.driver import quantile_us
from bench_lib.programs.snakepit_workloads import Chats
from bench_lib.programs.steps import Load
from bench_lib.singles import add_project
from bench_lib.systems.postgres import TEMPORARY
from bench_lib.systems.snakepit import Cluster, Project
from bench_lib.systems.system import running, say
from bench_lib.tables.report import markdown

LOADERS = 64
# Enough distinct histories that compression finds no repeats within a block.
HISTORIES = 2000
WARMUP_S = 2.0
POLL_INTERVAL_S = 2.0


def schedule(rate: float, duration_s: float) -> Iterator[float]:
    """Yield the same Poisson arrivals in every run. Those of the warm-up are negative."""
    generator = random.Random(0)  # noqa: S311
    due_s = -WARMUP_S
    while due_s < duration_s:
        yield due_s
        due_s += generator.expovariate(rate)


async def fill(client: AsyncClient, sessions: Sequence[str], turns: int) -> None:
    """Create each chat with a single append. Encoding would dominate, so chats reuse encoded histories."""
    roles = ["user", "assistant"] * turns
    histories = itertools.cycle(
        ListChange(items=[encode_item(message(role)) for role in roles]) for _ in range(HISTORIES)
    )

    async def create(share: Sequence[str]) -> None:
        for name in share:
            session = await client.create_session(name)
            request = CommitRequest(session_id=name)
            request.changes.add(name="chat", list=next(histories))
            await client._sender.send(session._scope.call(COMMIT, request, lambda _: None))

    await asyncio.gather(*(create(sessions[first::LOADERS]) for first in range(LOADERS)))


async def watch_snapshots(cluster: Cluster, began: float, duration_s: float) -> list[tuple[float, int]]:
    """Return when each snapshot was seen to be complete, and on which node."""
    snapshots = []
    latest: dict[int, float] = {}
    while (now_s := time.perf_counter() - began) < duration_s:
        for node in range(NODES):
            index = await asyncio.to_thread(cluster.metric, "snakepit_raft_snapshot_index", node)
            if index > latest.setdefault(node, index):
                latest[node] = index
                snapshots.append((max(0.0, now_s), node + 1))
        await asyncio.sleep(POLL_INTERVAL_S)
    return snapshots


def table(
    turns: Sequence[tuple[float, float]], snapshots: Sequence[tuple[float, int]], window_s: float
) -> list[str]:
    """Summarize turns, each an arrival and a latency in seconds, by the window in which they arrived."""
    lines, tails_ms = [], []
    measured = sorted(turn for turn in turns if turn[0] >= 0)
    for window, members in itertools.groupby(measured, lambda turn: turn[0] // window_s):
        latencies_s = sorted(latency_s for _, latency_s in members)
        p50_ms, p99_ms = (quantile_us(latencies_s, quantile) / 1000 for quantile in (0.5, 0.99))
        tails_ms.append(p99_ms)
        nodes = ", ".join(f"node {node} at {at:.0f} s" for at, node in snapshots if at // window_s == window)
        lines.append([f"{window * window_s:g}", len(latencies_s), f"{p50_ms:.0f}", f"{p99_ms:.0f}", nodes])
    if not lines:
        return ["No turn has finished."]
    worst, best = max(tails_ms), min(tails_ms)
    return [
        *markdown("From (s) | Turns | p50 (ms) | p99 (ms) | Snapshots completed", lines),
        f"The worst window's p99 is {worst / best:.2f} times the best one's ({worst:.0f} and {best:.0f} ms).",
        *([] if snapshots else ["No node took a snapshot. Use more --windows to include one."]),
    ]


async def measure(cluster: Cluster, flags: argparse.Namespace) -> None:
    """Load the chats, run the turns, and check what was stored."""
    sessions = [f"chat-{secrets.token_hex(8)}" for _ in range(flags.chats)]
    history = flags.chat_kb * 1000 // (2 * MESSAGE_CHARS)
    duration_s = flags.windows * flags.window
    arrivals_s = list(schedule(flags.rate, duration_s))
    # Chats take turns, so that a turn doesn't wait for the previous one of its own chat.
    used = random.sample(sessions, min(len(sessions), len(arrivals_s)))
    turns: list[tuple[float, float]] = []
    errors: Counter[str] = Counter()

    async def turn(session: str, due_s: float) -> None:
        try:
            first_token = await chats.step(chats.op, session, message("user")["content"])
        except Exception as error:
            errors[type(error).__name__] += 1
            load.failed[session] += 1
        else:
            turns.append((due_s, first_token - began - due_s))
            load.acknowledged[session] += 1

    async with AsyncClient(cluster.endpoints) as client:
        chats = Chats(client, "paced")
        load = Load(chats, used, [history] * len(used))
        loading = time.perf_counter()
        await fill(client, sessions, history)
        say(f"loaded {flags.chats:,} chats of {flags.chat_kb} KB in {time.perf_counter() - loading:.0f} s")
        # A full collection in this process would count as the cluster's latency.
        gc.freeze()
        began = time.perf_counter() + WARMUP_S
        async with asyncio.TaskGroup() as tasks:
            snapshots = tasks.create_task(watch_snapshots(cluster, began, duration_s))
            for session, due_s in zip(itertools.cycle(used), arrivals_s):
                await asyncio.sleep(began + due_s - time.perf_counter())
                tasks.create_task(turn(session, due_s))
        print(*table(turns, snapshots.result(), flags.window), sep="\n", flush=True)
        if faults := errors + Counter(await load.check()):
            raise SystemExit(f"error: some turns failed or were stored incorrectly: {dict(faults)}")


def main(parser: argparse.ArgumentParser) -> None:
    """Print the latencies of each window."""
    add_project(parser)
    add = parser.add_argument
    add("--rate", type=float, default=80.0, help="turns per second (80)")
    add("--chats", type=int, default=50_000, help="stored chats (50000)")
    add("--chat-kb", type=int, default=40, help="the size of each (40)")
    add("--windows", type=int, default=15, help="the number of windows (15)")
    add("--window", type=float, default=20.0, help="seconds per window (20)")
    flags = parser.parse_args()
    if min(flags.rate, flags.chats, flags.chat_kb, flags.windows, flags.window) <= 0:
        parser.error("counts and durations must be positive")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TEMPORARY)))
        port = _ports.reserve_base(NODES, stack)
        cluster = Project(Path(flags.binary).resolve(), port, dict(flags.env), flags.set)
        stack.enter_context(running(cluster, folder, keep=False))
        asyncio.run(measure(cluster, flags))
