"""Reads, sets and tool calls from Python: both transports and an earlier client, beside Redis and Ray."""

from __future__ import annotations

import argparse
import os
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from bench_lib.cells import Cell
from bench_lib.systems.ray import Ray
from bench_lib.systems.redis import Redis
from bench_lib.systems.snakepit import Cluster, import_path
from bench_lib.systems.system import System, measure_cell, running
from bench_lib.systems.talk import Driver
from bench_lib.tables.ratios import ratio
from bench_lib.tables.report import Results

# The operations in the order of the table. `lease` is a read with this consistency.
OPERATIONS = ("get", "lease", "set", "call")
REFERENCE = "snakepit"
# Every system has two workers in total.
WORKERS = (1, 1, 0)


class Clients(Cluster):
    """Three nodes, and a driver for each variant of the client. `name` selects the one that is measured."""

    def __init__(
        self,
        binary: Path,
        base_port: int,
        variants: Mapping[str, Mapping[str, str]],
        source: Path | None = None,
    ) -> None:
        super().__init__(binary, base_port, WORKERS, source=source)
        self.variants = variants
        self.drivers: dict[str, Driver] = {}

    def start(self, folder: Path) -> None:
        """Start the nodes, then the drivers."""
        super().start(folder)
        assert self.nodes is not None
        python, leader = Path(os.environ["SNAKEPIT_PYTHON"]), self.nodes.endpoints[self.nodes.leader() - 1]
        for name, env in self.variants.items():
            log = folder / f"{name}.log"
            self.drivers[name] = Driver(python, "snakepit_calls", self.endpoints, leader, log=log, env=env)
        for driver in self.drivers.values():
            driver.wait_ready()

    def stop(self) -> None:
        """Stop the drivers, then the nodes."""
        while self.drivers:
            self.drivers.popitem()[1].child.stop()
        super().stop()

    def pids(self) -> list[int]:
        """Return the process ids of the nodes and the drivers."""
        return [*super().pids(), *(driver.child.pid for driver in self.drivers.values())]

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure a cell with the selected client."""
        return self.drivers[self.name].measure(cell, flags)


class Group(NamedTuple):
    """A system that is started once in each round, with the names of its clients and its operations."""

    system: System
    names: Sequence[str]
    operations: Sequence[str]


def measure(binary: Path, flags: argparse.Namespace, results: Results) -> None:
    """Measure all rounds. Every second round takes systems and clients in the reverse order."""
    groups = _groups(binary, flags)
    for number in range(flags.rounds):
        step = -1 if number % 2 else 1
        for system, names, operations in groups[::step]:
            with running(system, results.folder, flags.keep):
                for cell in (cell for cell in _cells(flags) if cell.op in operations):
                    for system.name in names[::step]:
                        results.add(measure_cell(system, number, cell, flags))


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Return the medians. A ratio is the median of the ratios within each round."""
    lines = [
        "| op | callers | client | op/s | speedup of snakepit (interval) | client's CPU time | p50 | p99 |",
        "|---|---|---|---|---|---|---|---|",
    ]
    names = dict.fromkeys([REFERENCE, *(run["system"] for run in results.runs)])
    for cell in _cells(flags):
        for name in names:
            if rounds := results.rounds(name, cell):
                speedup = "" if name == REFERENCE else _speedup(results.rounds(REFERENCE, cell), rounds)
                rate, cpu_us = (_median(rounds, key) for key in ("operations_per_s", "client_cpu_us"))
                latencies = [result["latency_us"] for result in rounds]
                p50, p99 = (f"{_median(latencies, key) / 1000:.2f} ms" for key in ("p50", "p99"))
                columns = [cell.op, cell.clients, name, f"{rate:,.0f}", speedup, f"{cpu_us:.0f} µs", p50, p99]
                lines.append(f"| {' | '.join(map(str, columns))} |")
    return lines


def _cells(flags: argparse.Namespace) -> list[Cell]:
    return [Cell(op, clients) for clients in flags.call_clients for op in flags.ops]


def _groups(binary: Path, flags: argparse.Namespace) -> list[Group]:
    variants = {REFERENCE: {"SNAKEPIT_TRANSPORT": "http2"}}
    if "grpcio" in flags.against:
        variants["grpcio"] = {"SNAKEPIT_TRANSPORT": "grpcio"}
    clusters = [Clients(binary, flags.base_port, variants)]
    if flags.before_source:
        before = {"before": import_path(flags.before_source)}
        if flags.before_binary:
            clusters.append(Clients(flags.before_binary, flags.base_port, before, flags.before_source))
        else:
            variants |= before
    groups = [Group(cluster, list(cluster.variants), OPERATIONS) for cluster in clusters]
    if "redis" in flags.against:
        groups.append(Group(Redis(), [Redis.name], ("get", "lease", "set")))
    if "ray" in flags.against:
        groups.append(Group(Ray(), ["ray"], ("call",)))
    return groups


def _speedup(ours: list[dict[str, Any]], theirs: list[dict[str, Any]]) -> str:
    values, references = ([result["operations_per_s"] for result in rounds] for rounds in (ours, theirs))
    return ratio(values, references)


def _median(rounds: list[dict[str, Any]], key: str) -> float:
    return float(statistics.median(result[key] for result in rounds))
