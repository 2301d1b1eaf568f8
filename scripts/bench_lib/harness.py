"""Runs systems and records their results. All comparisons of `scripts/bench` share it."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from bench_lib.cells import Cell
from bench_lib.systems.network import isolate, require_loopback
from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.system import System, measure_cell, running, say
from bench_lib.tables.ratios import in_turn
from bench_lib.tables.report import Results


@dataclass(frozen=True)
class Harness:
    """The measured binary, the flags of a comparison, and the results so far."""

    binary: Path
    flags: argparse.Namespace
    results: Results

    def cluster(self, adapter: str = "") -> Cluster:
        """Return a cluster that hasn't been started. See `Cluster` for the arguments."""
        return Cluster(self.binary, self.flags.base_port, adapter=adapter)

    def running(self, system: System) -> AbstractContextManager[None]:
        """Run a system with fresh data for the duration of a `with` block."""
        return running(system, self.results.folder, self.flags.keep)

    def measure(self, system: System, number: int, cell: Cell) -> None:
        """Record round `number` of a cell on a running system."""
        self.results.add(measure_cell(system, number, cell, self.flags))

    def round(self, number: int, systems: Sequence[System], cells: Sequence[Cell]) -> None:
        """Start one system after another, and measure all cells on each."""
        for system in in_turn(systems, number):
            with self.running(system):
                for cell in cells:
                    self.measure(system, number, cell)

    def isolated_rounds(
        self, rounds: int, systems: Sequence[System], cells: Callable[[str, int], Iterable[Cell]]
    ) -> None:
        """Like `round`, but in a network namespace. `cells` takes the system's name and the round."""
        # Restate asks GitHub for its latest release at startup, even with telemetry off.
        if not isolate() and "restate" in self.flags.against:
            say("warning: Restate is left out, because this user may not create a network namespace for it")
            systems = [system for system in systems if system.name != "restate"]
        for number in range(rounds):
            for system in in_turn(systems, number):
                with self.running(system):
                    require_loopback(system)
                    for cell in cells(system.name, number):
                        self.measure(system, number, cell)
                    # Some processes open their ports only when they get work.
                    require_loopback(system)
