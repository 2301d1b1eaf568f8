"""Measure how a workflow's time grows with its steps, children and sleeps. Small and large runs alternate."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
import uuid
from collections.abc import Awaitable, Callable
from statistics import median

from snakepit import Client, LocalCluster, Session, step, tool, workflow

from bench_lib.singles import add_binary
from bench_lib.systems.snakepit import PROJECT, wait_until
from bench_lib.systems.talk import SCRIPTS
from bench_lib.tables.ratios import in_turn


@tool(idempotent=True)
def child(number: int) -> int:
    """Do nothing, as a job."""
    return number


@step
def echo(number: int) -> int:
    """Do nothing, as a step."""
    return number


@workflow
def steps(count: int) -> int:
    """Run steps one after another."""
    return sum(echo(number) for number in range(count))


@workflow
def children(session: Session, count: int) -> int:
    """Fan out, and collect the results."""
    jobs = [session.submit("child", number=number) for number in range(count)]
    session.wait_for(jobs, timeout_s=3600)
    return sum(job.result() for job in jobs)


async def reply(messages: list[str]) -> str:
    """Return 4 KB."""
    return f"Reply {len(messages)}. ".ljust(4096, ".")


ask = step(reply)
ask_ignoring = step(reply, ignore=["messages"])


@workflow
async def paced(count: int) -> int:
    """Sleep for a millisecond after each step."""
    total = 0
    for number in range(count):
        total += echo(number)
        await asyncio.sleep(0.001)
    return total


async def converse(model: Callable[[list[str]], Awaitable[str]], count: int) -> int:
    """Pass all earlier replies to each step, and sleep for a millisecond after it."""
    messages: list[str] = []
    for _ in range(count):
        messages.append(await model(messages))
        await asyncio.sleep(0.001)
    return sum(int(message.split()[1].rstrip(".")) for message in messages)


@workflow
async def agent(count: int) -> int:
    """Hold a conversation that identifies each step."""
    return await converse(ask, count)


@workflow
async def agent_ignoring(count: int) -> int:
    """Hold a conversation that the steps ignore."""
    return await converse(ask_ignoring, count)


# The size of each smaller workflow.
COUNTS = {"steps": 100, "children": 100, "paced": 60, "agent": 20, "agent_ignoring": 20}


def run(client: Client, name: str, count: int) -> tuple[float, int]:
    """Return the time from a submit to its result, and the number of attempts."""
    session = client.create_session(uuid.uuid4().hex)
    began = time.perf_counter()
    job = session.submit(name, count=count)
    if job.result() != sum(range(count)):
        raise SystemExit(f"{name} has a wrong result")
    return time.perf_counter() - began, job.status().attempt


def main(parser: argparse.ArgumentParser) -> None:
    """Compare each workflow with one that is ten times as large."""
    add_binary(parser)
    parser.add_argument("--count", type=int, help="the size of the smaller workflows (20 to 100)")
    parser.add_argument("--nodes", type=int, default=3, help="the number of nodes (3)")
    parser.add_argument("--rounds", type=int, default=5, help="the number of rounds (5)")
    options = parser.parse_args()
    with (
        LocalCluster(options.nodes, binary=options.binary) as cluster,
        cluster.connect(timeout_s=120) as client,
    ):
        pool = {"adapter": __name__, "size": 2, "cwd": str(SCRIPTS), "python": sys.executable}
        client.put_pool("bench", PROJECT | pool)
        wait_until(lambda: bool(client.tools()))
        for name, default in COUNTS.items():
            small = options.count or default
            counts = {"small": small, "large": 10 * small}
            run(client, name, small)
            rounds = [
                {size: run(client, name, counts[size]) for size in in_turn(list(counts), turn)}
                for turn in range(options.rounds)
            ]
            ratios = [runs["large"][0] / runs["small"][0] for runs in rounds]
            times_s, attempts = zip(*(runs["large"] for runs in rounds), strict=True)
            print(
                f"{counts['large']:,} {name}: {median(times_s):.2f} s, "
                f"{median(ratios):.1f} times as long as a tenth ({min(ratios):.1f} to {max(ratios):.1f}); "
                f"attempts: {max(attempts)}"
            )
