"""Single requests: reads and writes compared with etcd."""

from __future__ import annotations

import argparse
import os
from itertools import product
from pathlib import Path

from bench_lib.cells import state_cells
from bench_lib.harness import Harness
from bench_lib.systems.etcd import Etcd
from bench_lib.systems.system import System
from bench_lib.tables import report
from bench_lib.tables.report import Results, Series


def measure(harness: Harness) -> None:
    """Measure all rounds. Each cell gets freshly started systems."""
    systems: list[System] = [harness.cluster()]
    if "etcd" in harness.flags.against:
        load = os.environ.get("SNAKEPIT_ETCD_BENCH") or harness.binary.parent / "examples/etcd_bench"
        systems.append(Etcd(harness.flags.base_port + 500, Path(load)))
    for number, cell in product(range(harness.flags.rounds), state_cells(harness.flags)):
        harness.round(number, systems, [cell])


def state_table(results: Results, flags: argparse.Namespace) -> list[str]:
    """Compare Snakepit with etcd."""
    columns: report.Columns = {
        "snakepit op/s": report.rate,
        "etcd op/s": lambda row: f"{row.reference.rate:,.0f}",
        "ratio": lambda row: _ratio_of_medians(row.series, row.reference),
        "snakepit p50, p99": lambda row: _latencies(row.series),
        "etcd p50, p99": lambda row: _latencies(row.reference),
    }
    rows = (results.row((it.op, it.clients, it.target), "snakepit", it, "etcd") for it in state_cells(flags))
    return report.table("op | clients | nodes", columns, rows)


def _ratio_of_medians(series: Series, reference: Series) -> str:
    return f"{series.rate / reference.rate:.2f}" if series and reference.rate else "-"


def _latencies(series: Series) -> str:
    return f"{series.latency_ms():.2f}, {series.latency_ms('p99'):.2f} ms" if series else "-"
