"""Measure a receipt with ten times the history, and a full export with and without decoded values.

The logs consist of jobs with one step and one write. Costs are the CPU time of the command and the node,
as the median of alternating runs, so other work on the machine matters little.
"""

from __future__ import annotations

import argparse
import ctypes
import resource
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from statistics import median

from snakepit import LocalCluster, Transaction, durable, step

from bench_lib.singles import add_binary

JOBS_PER_SESSION = 20


@step
def transfer(account: str, amount: int) -> dict[str, object]:
    """Stand in for a bank."""
    return {"account": account, "amount": amount, "status": "booked"}


@durable
def payout(session: Transaction, account: str, amount: int) -> str:
    """Pay, and record the payment."""
    session[account] = transfer(account, amount)
    return f"paid {amount}"


def fill(cluster: LocalCluster, sessions: int) -> None:
    """Run the jobs of some sessions."""
    with cluster.connect() as client:
        for number in range(sessions):
            session = client.create_session(f"case-{number}")
            jobs = [session.submit("payout", account=f"DE{it}", amount=it) for it in range(JOBS_PER_SESSION)]
            for job in jobs:
                job.result()
    print(f"a log of {cluster.status()[0]['position']} events")


def cpu_s(pid: int) -> float:
    """The CPU time of a running process, and of this one's finished children."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"cannot read the CPU time of process {pid}")
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.clock_gettime(clock.value) + children.ru_utime + children.ru_stime


def export_s(binary: str, cluster: LocalCluster, *options: str) -> float:
    """The cost of one export to a new file."""
    [pid] = cluster.pids
    with tempfile.TemporaryDirectory() as folder:
        command = [binary, "log", "export", "--out", f"{folder}/out", "--endpoints", cluster.endpoints[0]]
        before = cpu_s(pid)
        subprocess.run([*command, *options], check=True, stdout=subprocess.DEVNULL)
        return cpu_s(pid) - before


def compare(title: str, rounds: int, first: Callable[[], float], second: Callable[[], float]) -> None:
    """Print the costs of two variants, and their ratio."""
    costs = [(first(), second()) for _ in range(rounds)]
    before, after = (median(column) for column in zip(*costs, strict=True))
    print(f"{title}: {before * 1000:.0f} ms, {after * 1000:.0f} ms, {after / before:.2f} times")


def main(parser: argparse.ArgumentParser) -> None:
    """Run both measurements."""
    add_binary(parser)
    parser.add_argument("--sessions", type=int, default=100, help="in the shorter log (100)")
    parser.add_argument("--rounds", type=int, default=7, help="runs of each variant (7)")
    options = parser.parse_args()
    node = partial(LocalCluster, 1, binary=options.binary, adapter=__name__, workers=1)
    with node() as short, node() as long:
        fill(short, options.sessions)
        fill(long, 10 * options.sessions)
        receipts = [partial(export_s, options.binary, it, "--session", "case-0") for it in (short, long)]
        compare("a receipt, and with ten times the history", options.rounds, *receipts)
        export = partial(export_s, options.binary, long)
        compare("a full export, and with --values", options.rounds, export, partial(export, "--values"))
