"""Measure how a workflow's time grows with its steps and its children. Small and large runs take turns."""

from __future__ import annotations

import argparse
import time
import uuid
from statistics import median

from snakepit import Client, LocalCluster, Session, step, tool, workflow

from bench_lib.singles import add_binary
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


def run_s(client: Client, name: str, count: int) -> float:
    """Return the time from a submit to its result."""
    session = client.create_session(uuid.uuid4().hex)
    began = time.perf_counter()
    if session.submit(name, count=count).result() != sum(range(count)):
        raise SystemExit(f"{name} has a wrong result")
    return time.perf_counter() - began


def main(parser: argparse.ArgumentParser) -> None:
    """Compare each workflow with one that is ten times as large."""
    add_binary(parser)
    parser.add_argument("--count", type=int, default=100, help="the size of the smaller workflow (100)")
    parser.add_argument("--nodes", type=int, default=3, help="the number of nodes (3)")
    parser.add_argument("--rounds", type=int, default=5, help="the number of rounds (5)")
    options = parser.parse_args()
    counts = {"small": options.count, "large": 10 * options.count}
    with (
        LocalCluster(options.nodes, binary=options.binary, adapter=__name__, workers=1) as cluster,
        cluster.connect(timeout_s=120) as client,
    ):
        for name in ("steps", "children"):
            run_s(client, name, options.count)
            rounds = [
                {size: run_s(client, name, counts[size]) for size in in_turn(list(counts), turn)}
                for turn in range(options.rounds)
            ]
            ratios = [times["large"] / times["small"] for times in rounds]
            print(
                f"{counts['large']:,} {name}: {median(times['large'] for times in rounds):.2f} s, "
                f"{median(ratios):.1f} times as long as a tenth ({min(ratios):.1f} to {max(ratios):.1f})"
            )
