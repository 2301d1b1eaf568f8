"""Settings and results that all extra measurements share."""

from __future__ import annotations

import argparse
import statistics
from dataclasses import dataclass
from pathlib import Path

from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.system import say
from bench_lib.tables.report import Results


@dataclass(frozen=True)
class Rig:
    """Starts nodes for a measurement and stores its results."""

    binary: Path
    folder: Path
    flags: argparse.Namespace
    results: Results

    def node(self, workers: int) -> Cluster:
        """Return one node with this number of workers."""
        return Cluster(self.binary, self.flags.base_port, [workers])

    def add_result(self, name: str, unit: str, values: list[float], system: str = "snakepit") -> None:
        """Store the values of all rounds and their median."""
        median = statistics.median(values)
        say(f"{system}: {name}, median {median:,.0f} {unit}")
        rounds = [round(value, 1) for value in values]
        result = {"unit": unit, "median": round(median, 1), "rounds": rounds}
        self.results.add({"system": system, "op": name, "clients": 1, "result": result})
