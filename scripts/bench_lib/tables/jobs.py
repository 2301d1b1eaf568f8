"""Jobs compared with Celery and Restate, plus recovery and large backlogs."""

from __future__ import annotations

import argparse
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path

from snakepit import Client

from bench_lib.cells import Cell
from bench_lib.harness import Harness
from bench_lib.host import processes
from bench_lib.systems.celery import Celery
from bench_lib.systems.restate import Restate
from bench_lib.systems.snakepit import wait_until
from bench_lib.systems.stepper import PREPARE_TIMEOUT_S, SnakepitLoad
from bench_lib.systems.system import System, say
from bench_lib.tables import report
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import Results, Row

RIVALS = ("celery", "restate")
PARTS = ("one", "many", "deaths", "waiting")
START, SET, RATE = Cell("start", 1), Cell("set", 1), Cell("job", 64)
# The cluster with many waiting jobs is compared with one that has this number.
FEW = 1000
BUSY = ", at the end of the submits"
# At the end, both get this number of further jobs, in transactions.
FURTHER = 8000
# Time in which a node may finish its work in the background, and time that is then measured, in units of
# --duration.
SETTLING, IDLE = 15, 5


def measure(harness: Harness) -> None:
    """Measure the parts in `--cells`."""
    flags = harness.flags
    cells = [cell for name, cell in (("one", START), ("many", RATE)) if name in flags.cells]
    systems: list[System] = [SnakepitLoad.of("snakepit", "jobs", harness.binary, flags.base_port)]
    rivals = flags.against if cells else ()
    systems += [Celery() if name == "celery" else Restate(flags.base_port + 700, "jobs") for name in rivals]
    ours = [SET, *cells] if START in cells else cells
    rounds = flags.rounds if cells else 0
    harness.isolated_rounds(rounds, systems, lambda name, _: ours if name == "snakepit" else cells)
    if "deaths" in flags.cells:
        _measure_deaths(harness)
    if "waiting" in flags.cells:
        _measure_waiting(harness)


def _add_figure(harness: Harness, system: str, name: str, value: float) -> None:
    say(f"{system}: {name}: {value:,.1f}")
    harness.results.add({"system": system, "op": name, "clients": 0, "result": {"figure": value}})


def _measure_deaths(harness: Harness) -> None:
    """Measure the time from SIGKILL until the function of a running job begins again."""
    system = harness.cluster(adapter="bench_lib.programs.job_tools")
    with harness.running(system), Client(system.endpoints) as client:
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
            _add_figure(harness, "snakepit", f"ms after the death of a {victim}", 1000 * (began - killed))
            if victim == "follower":
                system.nodes.start(node)


def _has_line(path: Path) -> bool:
    return path.exists() and path.read_text().endswith("\n")


def _measure_waiting(harness: Harness) -> None:
    """Both clusters keep running, because a million jobs take long to submit."""
    counts, port = {"few": FEW, "many": harness.flags.waiting}, harness.flags.base_port
    with ExitStack() as stack:
        systems = [
            SnakepitLoad.of(name, "jobs", harness.binary, port + 10 * n) for n, name in enumerate(counts)
        ]
        for system in systems:
            stack.enter_context(harness.running(system))
            began = time.monotonic()
            _add_waiting(system, counts[system.name])
            say(f"{counts[system.name]:,} jobs wait, after {time.monotonic() - began:.1f} s")
            _add_figure(harness, system.name, f"MB{BUSY}", max(system.memory_mb()))
        _measure_idle(systems, "", harness)
        for number, cell in product(range(harness.flags.rounds), (START, RATE)):
            for system in in_turn(systems, number):
                harness.measure(system, number, cell)
        # After a restart, a node no longer has the caches that any million writes would fill.
        for system in systems:
            assert system.cluster.nodes is not None
            system.cluster.nodes.stop()
            system.cluster.nodes.start()
        _measure_idle(systems, ", restarted", harness)
        for system in systems:
            found = max(system.cluster.metric("snakepit_jobs", number) for number in range(3))
            _add_figure(harness, system.name, "lost waiting jobs", counts[system.name] - found)
        # Single submits mostly wait for the disk, which would hide the cost of searching their names.
        for system in systems:
            pids = system.cluster.pids()
            before_s = processes.used_s(pids)
            _add_waiting(system, FURTHER)
            used_s = (processes.used_s(pids) - before_s) / len(pids)
            _add_figure(harness, system.name, "µs", 1e6 * used_s / FURTHER)


def _add_waiting(system: SnakepitLoad, count: int) -> None:
    assert system.driver is not None
    system.driver.ask({"do": "add_waiting", "count": count}, PREPARE_TIMEOUT_S)


def _measure_idle(systems: Sequence[SnakepitLoad], state: str, harness: Harness) -> None:
    """Measure the largest node, and the mean CPU time of the nodes with their workers."""
    time.sleep(SETTLING * harness.flags.duration)
    began, before = time.monotonic(), [processes.used_s(system.cluster.pids()) for system in systems]
    time.sleep(IDLE * harness.flags.duration)
    for system, used_s in zip(systems, before, strict=True):
        pids = system.cluster.pids()
        share = (processes.used_s(pids) - used_s) / (time.monotonic() - began) / len(pids)
        _add_figure(harness, system.name, f"% of a core{state}", 100 * share)
        _add_figure(harness, system.name, f"MB{state}", max(system.memory_mb()))


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Return a table for each part that was measured."""
    systems, latencies = ["snakepit", *flags.against], report.latencies("p50", "p99")
    columns = {"jobs/s": report.rate, "speedup of snakepit": report.speedup, **latencies, **report.COSTS}
    rates = (results.row([name], name, RATE) for name in systems)
    lines = report.table(f"{RATE.clients} callers", columns, rates)

    sets = results.series("snakepit", SET)
    starts = [Row([f"{name}, from submit to start"], results.series(name, START), sets) for name in systems]
    columns = {**latencies, "p50 in sets of snakepit": report.relative_latency}
    lines += report.table("one caller, idle system", columns, [Row(["snakepit, a set"], sets, sets), *starts])

    deaths = (
        [victim, ", ".join(f"{value:,.0f} ms" for value in values)]
        for victim in ("worker", "follower", "leader")
        if (values := _figures(results, "snakepit", f"ms after the death of a {victim}"))
    )
    lines += report.markdown("SIGKILL of the job's | it runs again after", deaths)
    header = f"waiting jobs | {FEW:,} | {flags.waiting:,} | difference or ratio"
    lines += report.markdown(header, _waiting(results))
    return lines + report.warnings(faults(results))


def faults(results: Results) -> list[str]:
    """Describe each run that has lost a job, or has had none."""
    found = []
    for run in results.runs:
        result, where = run["result"], f"{run['system']}, {run['op']}"
        if run["op"] in (START.op, RATE.op):
            if result["lost"]:
                found.append(f"{where}, round {run['round']}: {result['lost']} jobs gave no result")
            if not result["calls"]:
                found.append(f"{where}, round {run['round']}: no job was accepted")
        elif run["op"] == "lost waiting jobs" and result["figure"]:
            found.append(f"{where}: {result['figure']:.0f}")
    return found


def _waiting(results: Results) -> Iterator[list[object]]:
    units = {"memory of a node": "MB", "idle node": "% of a core", "a node's CPU for a submit": "µs"}
    for state in (BUSY, "", ", restarted"):
        for title, unit in units.items():
            pairs = (_figures(results, system, unit + state) for system in ("few", "many"))
            for few, many in zip(*pairs, strict=False):
                yield [title + state, f"{few:.1f} {unit}", f"{many:.1f} {unit}", f"{many - few:+.1f} {unit}"]
    rates = results.row([f"jobs/s of {RATE.clients} callers"], "many", RATE, "few")
    if rates.series and rates.reference:
        starts = results.row(["from submit to start"], "many", START, "few")
        times = (f"{series.latency_ms():,.2f} ms" for series in (starts.reference, starts.series))
        yield [*starts.labels, *times, report.relative_latency(starts)]
        yield _both_rates(rates)


def _both_rates(row: Row) -> list[object]:
    old, new = row.reference, row.series
    return [*row.labels, f"{old.rate:,.0f}", f"{new.rate:,.0f}", ratio(new.rates, old.rates)]


def _figures(results: Results, system: str, name: str) -> list[float]:
    return [run["result"]["figure"] for run in results.runs if (run["system"], run["op"]) == (system, name)]
