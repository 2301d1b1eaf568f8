"""A tool that reads and writes its session, beside Restate and Ray."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from itertools import product

from bench_lib.cells import Cell
from bench_lib.harness import Harness
from bench_lib.systems.ray import Ray
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitLoad
from bench_lib.systems.system import System
from bench_lib.tables import report
from bench_lib.tables.ratios import in_turn
from bench_lib.tables.report import Results, Row

TOOLS = ("atomic", "plain")
RIVALS = ("restate", "ray")
CELLS = ("one", "many", "shared")
CALLERS = 64
# One caller goes through sessions and nodes in turn. Three does not divide this number, so each session
# meets each node. Thus it does not matter which node leads, or which worker a session prefers.
SESSIONS_OF_ONE = 100


def cell_of(name: str, op: str) -> Cell:
    """Return the cell that has this name in `--cells`."""
    if name == "shared":
        return Cell(op, CALLERS, sessions=1)
    clients, sessions = (1, SESSIONS_OF_ONE) if name == "one" else (CALLERS, CALLERS)
    return Cell(op, clients, sessions=sessions)


def measure(harness: Harness) -> None:
    """Measure all rounds. Every second round reverses the order of systems and tools."""
    binary, flags = harness.binary, harness.flags
    systems: list[System] = [SnakepitLoad.of("snakepit", "steps", binary, flags.base_port)]
    systems += [Restate(flags.base_port + 700) if name == "restate" else Ray() for name in flags.against]

    def cells(system: str, number: int) -> list[Cell]:
        tools = ["atomic"] if system in RIVALS else in_turn(flags.ops, number)
        return [cell_of(name, op) for name in flags.cells for op in tools]

    harness.isolated_rounds(flags.rounds, systems, cells)


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Compare other systems with the same tool on Snakepit."""
    compared: report.Columns = {"speedup of snakepit": report.speedup}
    columns = {"calls/s": report.rate, **compared, **report.latencies("p50", "p99", digits=1), **report.COSTS}
    rows = (row for name in flags.cells for row in _rows(results, flags, name))
    return report.table("callers | sessions | system", columns, rows) + report.warnings(faults(results))


def _rows(results: Results, flags: argparse.Namespace, name: str) -> Iterator[Row]:
    for system, op in (*product(["snakepit"], flags.ops), *product(flags.against, ["atomic"])):
        cell, title = cell_of(name, op), system if system in RIVALS else f"{system}, {op}"
        yield results.row((cell.clients, cell.sessions, title), system, cell)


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
