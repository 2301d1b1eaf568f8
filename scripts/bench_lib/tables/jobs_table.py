"""The tables of jobs."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Any

from bench_lib.cells import Cell
from bench_lib.tables.jobs import BUSY, FEW, RATE, SET, START, WITHOUT_JOBS
from bench_lib.tables.ratios import ratio
from bench_lib.tables.report import Results

PARTS = ("client", "servers", "workers")
Row = Sequence[object]


def table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Return the medians. A ratio is the median of the ratios within each round."""
    systems = ["snakepit", *flags.against]
    lines = _table(
        f"{RATE.clients} callers | jobs/s | speedup of snakepit | p50 | p99"
        " | CPU of client | servers | workers | lost | errors",
        (_rate_row(results, system) for system in systems if results.rounds(system, RATE)),
    )
    starts = [(system, START, f"{system}, from submit to start") for system in systems]
    lines += _table(
        "one caller, idle system | p50 | p99 | p50 in sets of snakepit",
        (
            [
                *(name, _ms(results, system, cell, "p50"), _ms(results, system, cell, "p99")),
                ratio(_latencies(results, system, cell), _latencies(results, "snakepit", SET)),
            ]
            for system, cell, name in [("snakepit", SET, "snakepit, a set"), *starts]
            if results.rounds(system, cell)
        ),
    )
    deaths = {name: f"ms after the death of a {name}" for name in ("worker", "follower", "leader")}
    lines += _table(
        "SIGKILL of the job's | it runs again after",
        (
            [name, ", ".join(f"{value:,.0f} ms" for value in values)]
            for name, figure in deaths.items()
            if (values := _figures(results, "snakepit", figure))
        ),
    )
    lines += _table(f"waiting jobs | {FEW:,} | {flags.waiting:,} | difference or ratio", _waiting(results))
    lines += _table(
        "without jobs | before, op/s | today, op/s | ratio",
        (
            [f"{cell.op}, {cell.clients} clients", *_compare_rates(results, "before", "today", cell)]
            for cell in WITHOUT_JOBS
            if results.rounds("before", cell) and results.rounds("today", cell)
        ),
    )
    if "without" in flags.cells and not flags.before_binary:
        lines += ["Calls and writes without jobs were not compared: this needs --before-binary.", ""]
    return [*lines, *(f"**Wrong result: {fault}.**\n" for fault in faults(results))]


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


def _table(header: str, rows: Iterable[Row]) -> list[str]:
    lines = [f"| {' | '.join(map(str, row))} |" for row in rows]
    return [f"| {header} |", "|---" * len(header.split("|")) + "|", *lines, ""] if lines else []


def _rate_row(results: Results, system: str) -> Row:
    rounds, rates = results.rounds(system, RATE), _rates(results, system, RATE)
    return [
        *(system, f"{median(rates):,.0f}"),
        "-" if system == "snakepit" else ratio(_rates(results, "snakepit", RATE), rates),
        *(_ms(results, system, RATE, key) for key in ("p50", "p99")),
        *(f"{median(one['cpu_us'][part] for one in rounds):,.0f} µs" for part in PARTS),
        f"{sum(one['lost'] for one in rounds):,} of {sum(one['calls'] for one in rounds):,}",
        sum(sum(one["errors"].values()) for one in rounds),
    ]


def _waiting(results: Results) -> Iterable[Row]:
    units = {"memory of a node": "MB", "idle node": "% of a core", "a node's CPU for a submit": "µs"}
    for state in (BUSY, "", ", restarted"):
        for title, unit in units.items():
            pairs = (_figures(results, system, unit + state) for system in ("few", "many"))
            for few, many in zip(*pairs, strict=False):
                yield [title + state, f"{few:.1f} {unit}", f"{many:.1f} {unit}", f"{many - few:+.1f} {unit}"]
    if results.rounds("few", RATE) and results.rounds("many", RATE):
        starts = ratio(_latencies(results, "many", START), _latencies(results, "few", START))
        yield [
            "from submit to start",
            *(_ms(results, name, START, "p50") for name in ("few", "many")),
            starts,
        ]
        yield [f"jobs/s of {RATE.clients} callers", *_compare_rates(results, "few", "many", RATE)]


def _compare_rates(results: Results, first: str, second: str, cell: Cell) -> Row:
    old, new = _rates(results, first, cell), _rates(results, second, cell)
    return [f"{median(old):,.0f}", f"{median(new):,.0f}", ratio(new, old)]


def _figures(results: Results, system: str, name: str) -> list[Any]:
    return [run["result"]["figure"] for run in results.runs if (run["system"], run["op"]) == (system, name)]


def _rates(results: Results, system: str, cell: Cell) -> list[float]:
    return [result["operations_per_s"] for result in results.rounds(system, cell)]


def _latencies(results: Results, system: str, cell: Cell, key: str = "p50") -> list[float]:
    return [result["latency_us"][key] for result in results.rounds(system, cell)]


def _ms(results: Results, system: str, cell: Cell, key: str) -> str:
    return f"{median(_latencies(results, system, cell, key)) / 1000:,.2f} ms"
