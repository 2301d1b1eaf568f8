"""Measure how long a client pauses when a node half fails, beside etcd. Needs root.

Each node has its own network namespace, and nothing is reachable from outside. Unless a scenario says
otherwise, the fault hits the leader, which is also the client's node.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from uuid import uuid4

from bench_lib.host.processes import Child
from bench_lib.host.router import CLIENT, NODES, Router
from bench_lib.singles import add_binary
from bench_lib.systems.network import isolate
from bench_lib.systems.routed import Activities, RoutedEtcd, RoutedSnakepit

SCENARIOS = ("hung-disk", "cut-off", "vanished", "catch-up", "distant", "busy")
INTERVAL_S = 0.1
WARMUP_S = 2
# An activity that is still stuck after this time is measured until it makes progress.
FAULT_S = 12
DISTANT_S = 20

System = RoutedSnakepit | RoutedEtcd
Figures = dict[str, float]


def longest_pause_s(step: Callable[[], object], stop: threading.Event) -> float:
    """Repeat a step, and return the longest time that it took."""
    longest_s = 0.0
    while not stop.wait(INTERVAL_S):
        began = time.monotonic()
        step()
        longest_s = max(longest_s, time.monotonic() - began)
    return longest_s


def pauses(activities: Activities, fault: Callable[[], None]) -> Figures:
    """Cause a fault while the activities run."""
    for step in activities.values():
        step()
    stop = threading.Event()
    with ThreadPoolExecutor(len(activities)) as threads:
        running = {name: threads.submit(longest_pause_s, step, stop) for name, step in activities.items()}
        try:
            time.sleep(WARMUP_S)
            fault()
            time.sleep(FAULT_S)
        finally:
            stop.set()
    return {f"{name} (s)": pause.result() for name, pause in running.items()}


def catch_up(system: RoutedSnakepit, router: Router, stack: contextlib.ExitStack) -> Figures:
    """Call a tool in new sessions while a follower fetches 6 MB at 2 Mbit/s."""
    client = system.connect(stack)
    system.nodes[3].stop()
    session = client.create_session(uuid4().hex)
    for _ in range(60):
        session.put("text", os.urandom(50_000).hex())
    router.bytes_per_s = {3: 250_000}
    calls: Activities = {
        "calls": lambda: client.call("count", client.create_session(uuid4().hex), pool="calls")
    }
    return pauses(calls, lambda: system.start(3))


def distant(system: System, router: Router) -> Figures:
    """Count elections at a round trip of 200 ms, under a leader that must open its connections first."""
    router.delay_s = 0.1
    system.lead(2)
    time.sleep(WARMUP_S)
    term = system.term()
    time.sleep(DISTANT_S)
    return {"elections": system.term() - term}


def busy(system: RoutedSnakepit, options: argparse.Namespace, stack: contextlib.ExitStack) -> Figures:
    """Count elections under light writes, while other processes use all CPUs."""
    for _ in range(options.spinners):
        stack.callback(Child([sys.executable, "-c", "while True: pass"], Path(os.devnull)).stop)
    session = system.connect(stack).create_session(uuid4().hex)
    time.sleep(WARMUP_S)
    term = system.term()
    for second in range(options.minutes * 60):
        session.put("x", second)
        time.sleep(1)
    return {"elections": system.term() - term, "load average": os.getloadavg()[1]}


def measure(scenario: str, system: System, router: Router, options: argparse.Namespace) -> Figures:
    """Run one round. Returns nothing if the scenario doesn't apply to the system."""
    system.lead(1)
    cut_off = functools.partial(router.cut, 1, NODES)
    vanish = functools.partial(router.cut, 1, (CLIENT, *NODES))
    with contextlib.ExitStack() as stack:
        stack.callback(router.repair)
        if scenario == "distant":
            return distant(system, router)
        if isinstance(system, RoutedEtcd):
            if scenario == "cut-off":
                return pauses(system.writes(stack), cut_off)
            return pauses(system.watches(stack), vanish) if scenario == "vanished" else {}
        if scenario == "busy":
            return busy(system, options, stack)
        if scenario == "catch-up":
            return catch_up(system, router, stack)
        stack.callback(system.set_disk, 1, hangs=False)
        hang = functools.partial(system.set_disk, 1, hangs=True)
        faults = {"hung-disk": hang, "cut-off": cut_off, "vanished": vanish}
        return pauses(system.activities(stack), faults[scenario])


def report(system: System, router: Router, options: argparse.Namespace) -> None:
    """Print the median and the range of each figure."""
    for scenario in options.scenarios:
        count = 1 if scenario == "busy" else options.rounds
        rounds = [measure(scenario, system, router, options) for _ in range(count)]
        for name in rounds[0]:
            values = [figures[name] for figures in rounds]
            summary = f"{median(values):.1f} ({min(values):.1f} to {max(values):.1f})"
            print(f"{system.name:10}{scenario:11}{name:14}{summary}", flush=True)


def main(parser: argparse.ArgumentParser) -> None:
    """Measure one system after the other."""
    add_binary(parser)
    systems = ("snakepit", "etcd")
    parser.add_argument("--systems", nargs="+", choices=systems, default=systems, help="(both)")
    parser.add_argument(
        "--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS[:-1], help="(all but busy)"
    )
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of each fault (3)")
    parser.add_argument("--minutes", type=int, default=10, help="duration of busy (10)")
    parser.add_argument(
        "--spinners", type=int, default=4 * (os.cpu_count() or 1), help="its busy processes (4 per core)"
    )
    options = parser.parse_args()
    if os.geteuid() != 0 or not isolate():
        raise SystemExit("error: cannot create network namespaces\nhint: run this benchmark as root")
    for name in options.systems:
        with contextlib.ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            router = Router(stack)
            if name == "etcd":
                report(RoutedEtcd(router, folder, stack), router, options)
            else:
                report(RoutedSnakepit(options.binary, router, folder, stack), router, options)
