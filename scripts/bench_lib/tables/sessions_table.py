"""The table of the tools that read and write their session."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from statistics import median
from typing import Any, NamedTuple

from bench_lib.cells import Cell
from bench_lib.tables.ratios import ratio
from bench_lib.tables.report import Results
from bench_lib.tables.sessions import RIVALS, cell_of

PARTS = ("client", "servers", "workers")
Rounds = list[dict[str, Any]]


class Row(NamedTuple):
    """A system in a cell, and the rounds with which it is compared."""

    system: str
    cell: Cell
    reference: Rounds


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Return the medians. A ratio is the median of the ratios within each round."""
    compared = (
        "time per call beside the first size | CPU time beside it" if flags.sizes else "speedup of snakepit"
    )
    header = f"callers | sessions | system | calls/s | {compared} | p50 | p99"
    header += " | CPU of client | servers | workers | lost | errors"
    lines = [f"| {header} |", "|---" * len(header.split("|")) + "|"]
    for system, cell, reference in _rows(results, flags):
        if rounds := results.rounds(system, cell):
            name = system if system in RIVALS else f"{system}, {cell.op}"
            ratios = [ratio(_rates(reference), _rates(rounds))]
            if flags.sizes:
                ratios.append(ratio(_costs_us(rounds), _costs_us(reference)))
            columns = [
                *(cell.clients, cell.sessions, name, f"{median(_rates(rounds)):,.0f}", *ratios),
                *(f"{_median(rounds, 'latency_us', key) / 1000:,.1f} ms" for key in ("p50", "p99")),
                *(f"{_median(rounds, 'cpu_us', part):,.0f} µs" for part in PARTS),
                f"{sum(one['lost'] for one in rounds):,} of {sum(one['calls'] for one in rounds):,}",
                sum(sum(one["errors"].values()) for one in rounds),
            ]
            lines.append(f"| {' | '.join(map(str, columns))} |")
    return [*lines, *(f"\n**Wrong result: {fault}.**" for fault in faults(results)), ""]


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


def _rows(results: Results, flags: argparse.Namespace) -> Iterator[Row]:
    """Compare each size with the first one, and other systems with the same tool of today's Snakepit."""
    for name in flags.cells:
        if flags.sizes:
            pairs = [(size, op) for op in flags.ops for size in flags.sizes]
            for size, op in pairs:
                reference = results.rounds(str(flags.sizes[0]), cell_of(name, op, flags.sizes[0]))
                yield Row(str(size), cell_of(name, op, size), [] if size == flags.sizes[0] else reference)
            continue
        ours = [(system, op) for system in ("snakepit", "before") for op in flags.ops]
        for system, op in (*ours, *((rival, "atomic") for rival in flags.against)):
            cell = cell_of(name, op)
            yield Row(system, cell, [] if system == "snakepit" else results.rounds("snakepit", cell))


def _rates(rounds: Rounds) -> list[float]:
    return [result["operations_per_s"] for result in rounds]


def _costs_us(rounds: Rounds) -> list[float]:
    return [sum(result["cpu_us"].values()) for result in rounds]


def _median(rounds: Rounds, group: str, key: str) -> float:
    return float(median(result[group][key] for result in rounds))
