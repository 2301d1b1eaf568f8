"""A tool that reads and writes its session, beside a service on Postgres, Restate and Ray."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from typing import NamedTuple

from bench_lib.cells import Cell
from bench_lib.harness import Harness
from bench_lib.systems.postgres import Postgres
from bench_lib.systems.ray import RaySteps
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitLoad
from bench_lib.systems.system import System
from bench_lib.tables import report
from bench_lib.tables.ratios import in_turn, ratio
from bench_lib.tables.report import Results, Row, Series

TOOLS = ("atomic", "plain")
RIVALS = ("postgres", "restate", "ray")
CELLS = ("one", "many", "shared")
CALLERS = 64
# One caller goes through sessions and nodes in turn. Three does not divide this number, so each session
# meets each node. Thus it does not matter which node leads, or which worker a session prefers.
SESSIONS_OF_ONE = 100


class Size(NamedTuple):
    """The number of sessions, and of the variables in each."""

    sessions: int
    variables: int

    def __str__(self) -> str:
        return f"{self.sessions}x{self.variables}"


def cell_of(name: str, op: str, size: Size | None = None) -> Cell:
    """Return the cell that has this name in `--cells`."""
    if name == "shared":
        return Cell(op, CALLERS, sessions=1)
    clients, sessions = (1, SESSIONS_OF_ONE) if name == "one" else (CALLERS, CALLERS)
    return Cell(op, clients, sessions=size.sessions if size else sessions)


def measure(harness: Harness) -> None:
    """Measure all rounds. Every second round reverses the order of systems and tools."""
    binary, flags = harness.binary, harness.flags
    if flags.sizes:
        _measure_sizes(harness)
        return
    systems: list[System] = [SnakepitLoad.of("snakepit", "steps", binary, flags.base_port)]
    if flags.before_source:
        nodes = flags.before_binary or binary
        systems.append(SnakepitLoad.of("before", "steps", nodes, flags.base_port, flags.before_source))
    for name in flags.against:
        port = flags.base_port + 700
        systems.append(
            Postgres(port) if name == "postgres" else Restate(port) if name == "restate" else RaySteps()
        )

    def cells(system: str, number: int) -> list[Cell]:
        tools = ["atomic"] if system in RIVALS else in_turn(flags.ops, number)
        return [cell_of(name, op) for name in flags.cells for op in tools]

    harness.isolated_rounds(flags.rounds, systems, cells)


def _measure_sizes(harness: Harness) -> None:
    """Give each size its own cluster. All keep running, because large sessions take long to fill."""
    flags = harness.flags
    with ExitStack() as stack:
        clusters = {}
        for index, size in enumerate(dict.fromkeys(flags.sizes)):
            clusters[size] = SnakepitLoad.of(str(size), "steps", harness.binary, flags.base_port + 10 * index)
            clusters[size].variables = size.variables
            stack.enter_context(harness.running(clusters[size]))
            clusters[size].prepare(cell_of("many", "atomic", size), flags)
        for number, name, op in product(range(flags.rounds), flags.cells, flags.ops):
            for size in in_turn(list(clusters), number):
                harness.measure(clusters[size], number, cell_of(name, op, size))


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Compare each size with the first one, or other systems with the same tool on today's Snakepit."""
    compared: report.Columns = {"speedup of snakepit": report.speedup}
    if flags.sizes:
        compared = {
            "time per call beside the first size": report.speedup,
            "CPU time beside it": lambda row: ratio(_cpu_us(row.series), _cpu_us(row.reference)),
        }
    columns = {"calls/s": report.rate, **compared, **report.latencies("p50", "p99", digits=1), **report.COSTS}
    rows = (row for name in flags.cells for row in _rows(results, flags, name))
    return report.table("callers | sessions | system", columns, rows) + report.warnings(faults(results))


def _rows(results: Results, flags: argparse.Namespace, name: str) -> Iterator[Row]:
    if flags.sizes:
        first = flags.sizes[0]
        for op, size in product(flags.ops, flags.sizes):
            cell = cell_of(name, op, size)
            reference = Series() if size == first else results.series(str(first), cell_of(name, op, first))
            yield Row(
                (cell.clients, cell.sessions, f"{size}, {op}"), results.series(str(size), cell), reference
            )
        return
    for system, op in (*product(("snakepit", "before"), flags.ops), *product(flags.against, ["atomic"])):
        cell, title = cell_of(name, op), system if system in RIVALS else f"{system}, {op}"
        yield results.row((cell.clients, cell.sessions, title), system, cell)


def _cpu_us(series: Series) -> list[float]:
    return [sum(parts.values()) for parts in series.values("cpu_us")]


def faults(results: Results) -> list[str]:
    """Describe each run with a wrong count. Only plain tools that share a session may lose updates."""
    found = []
    for run in (run for run in results.runs if run.get("sessions")):
        result = run["result"]
        where = f"{run['system']}, {run['op']}, {run['clients']} callers, round {run['round']}"
        if result["lost"] and not (run["op"] == "plain" and run["sessions"] < run["clients"]):
            found.append(f"{where}: {result['lost']} updates were lost")
        if result["surplus"]:
            found.append(f"{where}: {result['surplus']} more updates than calls")
        if not result["calls"]:
            found.append(f"{where}: no call succeeded")
    return found
