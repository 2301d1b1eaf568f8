"""Reads, sets and tool calls from Python: both transports and an earlier client, beside Redis and Ray."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bench_lib.cells import Cell
from bench_lib.harness import Harness
from bench_lib.systems.ray import Ray
from bench_lib.systems.redis import Redis
from bench_lib.systems.snakepit import Clients, import_path
from bench_lib.systems.system import System
from bench_lib.tables import report
from bench_lib.tables.ratios import in_turn
from bench_lib.tables.report import Results

# The operations in the order of the table. `lease` is a read with this consistency.
OPERATIONS = ("get", "lease", "set", "call")
REFERENCE = "snakepit"


class Group(NamedTuple):
    """A system that is started once in each round, with the names of its clients and its operations."""

    system: System
    names: Sequence[str]
    operations: Sequence[str]


def measure(harness: Harness) -> None:
    """Measure all rounds. Every second round reverses the order of systems and clients."""
    groups = _groups(harness.binary, harness.flags)
    for number in range(harness.flags.rounds):
        for system, names, operations in in_turn(groups, number):
            with harness.running(system):
                for cell in (cell for cell in _cells(harness.flags) if cell.op in operations):
                    for system.name in in_turn(names, number):
                        harness.measure(system, number, cell)


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Compare each client with today's default one."""
    columns: report.Columns = {
        "op/s": report.rate,
        "speedup of snakepit (interval)": report.speedup,
        "client's CPU time": lambda row: f"{row.series.median('client_cpu_us'):.0f} µs",
        **report.latencies("p50", "p99"),
    }
    names = dict.fromkeys([REFERENCE, *(run["system"] for run in results.runs)])
    rows = (
        results.row((cell.op, cell.clients, name), name, cell) for cell in _cells(flags) for name in names
    )
    return report.table("op | callers | client", columns, rows)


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
