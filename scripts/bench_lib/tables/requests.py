"""Single requests: reads and writes compared with etcd, and empty calls compared with Ray and Celery."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from itertools import product
from pathlib import Path

from bench_lib.cells import Cell, state_cells
from bench_lib.harness import Harness
from bench_lib.systems.celery import Celery
from bench_lib.systems.etcd import Etcd
from bench_lib.systems.ray import Ray
from bench_lib.systems.snakepit import ONE_NODE, THREE_NODES, Clients, Cluster
from bench_lib.systems.system import System
from bench_lib.tables import report
from bench_lib.tables.report import Results, Series


def stores(harness: Harness) -> list[Cluster | Etcd]:
    """Return the systems that store state."""
    systems: list[Cluster | Etcd] = [harness.cluster()]
    if "etcd" in harness.flags.against:
        load = os.environ.get("SNAKEPIT_ETCD_BENCH") or harness.binary.parent / "examples/etcd_bench"
        systems.append(Etcd(Path(load), harness.flags.base_port + 500))
    return systems


def callers(harness: Harness) -> list[System]:
    """Return the systems that run functions, in the order of `--against`."""
    systems: list[System] = [harness.cluster(THREE_NODES), harness.cluster(ONE_NODE, name="snakepit 1 node")]
    for name in harness.flags.against:
        if name == "sdk":
            systems.append(Clients(harness.binary, harness.flags.base_port, {"snakepit sdk": {}}))
        elif name == "celery":
            systems.append(Celery())
        elif name in {"ray", "ray-get"}:
            systems.append(Ray("get" if name == "ray-get" else "wait"))
    return systems


def measure(harness: Harness, systems: Sequence[System], cells: Sequence[Cell]) -> None:
    """Measure all rounds. Each cell gets freshly started systems."""
    for number, cell in product(range(harness.flags.rounds), cells):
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


def calls_table(results: Results) -> list[str]:
    """Compare each system with three nodes of Snakepit."""
    columns: report.Columns = {
        "calls/s": report.rate,
        "speedup of snakepit": lambda row: _ratio_of_medians(row.reference, row.series, " x"),
        **report.latencies("p50", "p90", "p99"),
        "errors": report.errors,
        "others' cores": lambda row: f"{max(run['others_cores'] for run in row.series):.2f}",
    }
    labels = dict.fromkeys((run["clients"], run["system"]) for run in results.runs if run["op"] == "call")
    rows = [results.row((clients, name), name, Cell("call", clients)) for clients, name in labels]
    return report.table("callers | system", columns, sorted(rows, key=lambda row: row.series[0]["clients"]))


def _ratio_of_medians(series: Series, reference: Series, unit: str = "") -> str:
    return f"{series.rate / reference.rate:.2f}{unit}" if series and reference.rate else "-"


def _latencies(series: Series) -> str:
    return f"{series.latency_ms():.2f}, {series.latency_ms('p99'):.2f} ms" if series else "-"
