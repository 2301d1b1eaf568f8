"""A tool that reads and writes its session, beside a service on Postgres, Restate and Ray."""

from __future__ import annotations

import argparse
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from bench_lib.cells import Cell
from bench_lib.systems.network import isolate, require_loopback
from bench_lib.systems.postgres import Postgres
from bench_lib.systems.ray import RaySteps
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitSteps, Stepper
from bench_lib.systems.system import measure_cell, running, say
from bench_lib.tables.report import Results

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


def measure(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Measure all rounds. Every second round takes systems and tools in the reverse order."""
    if flags.sizes:
        _measure_sizes(binary, flags, results)
        return
    systems = _systems(binary, flags)
    # At its start, Restate asks GitHub for its latest release, also if its telemetry is off.
    if not isolate() and "restate" in flags.against:
        say("warning: Restate is left out, because this user may not create a network namespace for it")
        systems = [system for system in systems if system.name != "restate"]
    for number in range(flags.rounds):
        step = -1 if number % 2 else 1
        for system in systems[::step]:
            tools = ["atomic"] if system.name in RIVALS else flags.ops
            with running(system, results.folder, flags.keep):
                require_loopback(system)
                for cell in (cell_of(name, op) for name in flags.cells for op in tools[::step]):
                    results.add(measure_cell(system, number, cell, flags))
                # Some processes open their ports only when they get work.
                require_loopback(system)


def _measure_sizes(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Give each size its own cluster. All keep running, because large sessions take long to fill."""
    with ExitStack() as stack:
        clusters = {}
        for place, size in enumerate(dict.fromkeys(flags.sizes)):
            port = flags.base_port + 10 * place
            clusters[size] = SnakepitSteps(str(size), binary, port, variables=size.variables)
            stack.enter_context(running(clusters[size], results.folder, flags.keep))
            clusters[size].prepare(cell_of("many", "atomic", size), flags)
        for number in range(flags.rounds):
            for name, op in ((name, op) for name in flags.cells for op in flags.ops):
                for size in list(clusters)[:: -1 if number % 2 else 1]:
                    results.add(measure_cell(clusters[size], number, cell_of(name, op, size), flags))


def _systems(binary: Path, flags: argparse.Namespace) -> list[Stepper]:
    systems: list[Stepper] = [SnakepitSteps("snakepit", binary, flags.base_port)]
    if flags.before_source:
        nodes = flags.before_binary or binary
        systems.append(SnakepitSteps("before", nodes, flags.base_port, source=flags.before_source))
    for name in flags.against:
        port = flags.base_port + 700
        systems.append(
            Postgres(port) if name == "postgres" else Restate(port) if name == "restate" else RaySteps()
        )
    return systems
