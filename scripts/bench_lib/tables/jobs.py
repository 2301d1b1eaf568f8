"""Jobs beside Celery and Restate, after deaths, among many waiting ones, and what they cost others."""

from __future__ import annotations

import argparse
import os
import re
import signal
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from snakepit import Client

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.systems.job_queues import CeleryJobs, RestateJobs, SnakepitJobs
from bench_lib.systems.network import isolate, require_loopback
from bench_lib.systems.snakepit import Cluster, wait_until
from bench_lib.systems.stepper import PREPARE_TIMEOUT_S, Stepper
from bench_lib.systems.system import System, measure_cell, running, say
from bench_lib.tables.report import Results

RIVALS = ("celery", "restate")
PARTS = ("one", "many", "deaths", "waiting", "without")
START, SET, RATE = Cell("start", 1), Cell("set", 1), Cell("job", 64)
WITHOUT_JOBS = (Cell("set", 64), Cell("call", 64))
# The cluster with many waiting jobs is compared with one that has this number.
FEW = 1000
BUSY = ", at the end of the submits"
# At the end, both get this number of further jobs, in transactions.
FURTHER = 8000
# Time in which a node may finish its work in the background, and time that is then measured, in units of
# --duration.
SETTLING, IDLE = 15, 5


def measure(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Measure the parts in `--cells`."""
    cells = [cell for name, cell in (("one", START), ("many", RATE)) if name in flags.cells]
    systems: list[Stepper] = [SnakepitJobs("snakepit", binary, flags.base_port)]
    rivals = flags.against if cells else ()
    systems += [CeleryJobs() if name == "celery" else RestateJobs(flags.base_port + 700) for name in rivals]
    # At its start, Restate asks GitHub for its latest release, also if its telemetry is off.
    if not isolate() and "restate" in flags.against:
        say("warning: Restate is left out, because this user may not create a network namespace for it")
        systems = [system for system in systems if system.name != "restate"]
    for number in range(flags.rounds if cells else 0):
        for system in _in_turn(systems, number):
            with running(system, results.folder, flags.keep):
                require_loopback(system)
                for cell in [SET] * (system.name == "snakepit" and START in cells) + cells:
                    results.add(measure_cell(system, number, cell, flags))
                require_loopback(system)
    if "deaths" in flags.cells:
        _measure_deaths(binary, flags, results)
    if "waiting" in flags.cells:
        _measure_waiting(binary, flags, results)
    if "without" in flags.cells and flags.before_binary:
        _measure_without_jobs(binary, flags, results)


def _in_turn(systems: Sequence[System], number: int) -> Sequence[System]:
    return systems[:: -1 if number % 2 else 1]


def _add_figure(results: Results, system: str, name: str, value: float) -> None:
    say(f"{system}: {name}: {value:,.1f}")
    results.add({"system": system, "op": name, "clients": 0, "result": {"figure": value}})


def _measure_deaths(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Measure the time from SIGKILL until the function of a running job begins again."""
    system = Cluster(binary, flags.base_port, (1, 1, 1), adapter="bench_lib.programs.job_tools")
    with running(system, results.folder, flags.keep), Client(system.endpoints) as client:
        assert system.nodes is not None
        # The pause before the restart of a worker grows with each crash, so the workers die in turn.
        for number, victim in enumerate(["worker", "worker", "worker", "follower", "leader"]):
            leader, path = system.nodes.leader(), system.folder / f"starts-{number}"
            node = {"leader": leader, "follower": leader % 3 + 1}.get(victim, number + 1)
            for other in {1, 2, 3} - {node}:
                client.pause_jobs(node=other)
            job = client.submit("victim", path=str(path))
            wait_until(partial(_has_line, path))
            client.resume_jobs()
            pid = int(path.read_text().split()[2]) if victim == "worker" else system.pids()[node - 1]
            killed = time.perf_counter()
            os.kill(pid, signal.SIGKILL)
            job.result(60)
            began = float(path.read_text().splitlines()[1].split()[0])
            _add_figure(results, "snakepit", f"ms after the death of a {victim}", 1000 * (began - killed))
            if victim == "follower":
                system.nodes.start(node)


def _has_line(path: Path) -> bool:
    return path.exists() and path.read_text().endswith("\n")


def _measure_waiting(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Both clusters keep running, because a million jobs take long to submit."""
    counts = {"few": FEW, "many": flags.waiting}
    with ExitStack() as stack:
        systems = [SnakepitJobs(name, binary, flags.base_port + 10 * n) for n, name in enumerate(counts)]
        for system in systems:
            stack.enter_context(running(system, results.folder, flags.keep))
            began = time.monotonic()
            _add_waiting(system, counts[system.name])
            say(f"{counts[system.name]:,} jobs wait, after {time.monotonic() - began:.1f} s")
            _add_figure(results, system.name, f"MB{BUSY}", max(map(_resident_mb, system.cluster.pids())))
        _measure_idle(systems, "", flags, results)
        for number in range(flags.rounds):
            for cell in (START, RATE):
                for each in _in_turn(systems, number):
                    results.add(measure_cell(each, number, cell, flags))
        # After a restart, a node no longer has the caches that any million writes would fill.
        for system in systems:
            assert system.cluster.nodes is not None
            system.cluster.nodes.stop()
            system.cluster.nodes.start()
        _measure_idle(systems, ", restarted", flags, results)
        for system in systems:
            found = max(system.cluster.metric("snakepit_jobs", number) for number in range(3))
            _add_figure(results, system.name, "lost waiting jobs", counts[system.name] - found)
        # Single submits mostly wait for the disk, which would hide the cost of searching their names.
        for system in systems:
            pids = system.cluster.pids()
            before_s = processes.used_s(pids)
            _add_waiting(system, FURTHER)
            used_s = (processes.used_s(pids) - before_s) / len(pids)
            _add_figure(results, system.name, "µs", 1e6 * used_s / FURTHER)


def _add_waiting(system: SnakepitJobs, count: int) -> None:
    assert system.driver is not None
    system.driver.ask({"do": "add_waiting", "count": count}, PREPARE_TIMEOUT_S)


def _measure_idle(
    systems: Sequence[SnakepitJobs], state: str, flags: argparse.Namespace, results: Results
) -> None:
    """Measure the largest node, and the mean processor time of the nodes with their workers."""
    time.sleep(SETTLING * flags.duration)
    began, before = time.monotonic(), [processes.used_s(system.cluster.pids()) for system in systems]
    time.sleep(IDLE * flags.duration)
    for system, used_s in zip(systems, before, strict=True):
        pids = system.cluster.pids()
        share = (processes.used_s(pids) - used_s) / (time.monotonic() - began) / len(pids)
        _add_figure(results, system.name, f"% of a core{state}", 100 * share)
        _add_figure(results, system.name, f"MB{state}", max(map(_resident_mb, pids)))


def _resident_mb(pid: int) -> float:
    """Without the pages of the program's file, which the system drops and loads when it likes."""
    [kib] = re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kib) * 1024 / 1e6


def _measure_without_jobs(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    systems = [
        Cluster(binary, flags.base_port, (1, 1, 1), name="today"),
        Cluster(flags.before_binary, flags.base_port, (1, 1, 1), name="before", source=flags.before_source),
    ]
    for number in range(flags.rounds):
        for system in _in_turn(systems, number):
            with running(system, results.folder, flags.keep):
                for cell in WITHOUT_JOBS:
                    results.add(measure_cell(system, number, cell, flags))
