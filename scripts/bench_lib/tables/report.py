"""Store the results of all runs, and write their medians as Markdown tables."""

from __future__ import annotations

import argparse
import json
import statistics
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench_lib.cells import Cell, state_cells

# If other processes used more cores than this during a run, its results are not comparable.
OTHERS_CORES_MAX = 0.1


@dataclass
class Results:
    """The results of all runs. They are written after each run, in case the benchmark is interrupted."""

    folder: Path
    machine: dict[str, Any]
    flags: dict[str, Any]
    runs: list[dict[str, Any]] = field(default_factory=list)

    def add(self, run: dict[str, Any]) -> None:
        """Add a run and write the file."""
        self.runs.append(run)
        content = {"machine": self.machine, "flags": self.flags, "runs": self.runs}
        (self.folder / "results.json").write_text(json.dumps(content, indent=2) + "\n")

    def rounds(self, system: str, cell: Cell) -> list[dict[str, Any]]:
        """Return the results of all rounds of a cell."""
        return [run["result"] for run in self._runs(system, cell)]

    def others_cores(self, system: str, cell: Cell) -> float:
        """Return how many cores other processes used during a cell; the maximum over its rounds."""
        return max(float(run["others_cores"]) for run in self._runs(system, cell))

    def _runs(self, system: str, cell: Cell) -> list[dict[str, Any]]:
        expected = {"system": system, **cell._asdict()}
        return [run for run in self.runs if run.items() >= expected.items()]


def report(results: Results, flags: argparse.Namespace, first: list[str]) -> str:
    """Write the medians: the lines `first`, tables for state and calls, and the extra measurements."""
    lines = [*first, *(_state(results, flags) if flags.state and flags.ops else [])]
    if not (flags.python or flags.jobs) and any(run["op"] == "call" for run in results.runs):
        lines += _calls(results)
    for run in results.runs:
        if run["op"] == "failover":
            rounds = ", ".join(str(outage["outage_ms"]) for outage in run["result"]["rounds"])
            lines.append(f"\nfailover, {run['system']}: median {run['result']['median_ms']} ms ({rounds})")
        elif "unit" in run["result"]:
            result = run["result"]
            rounds = ", ".join(f"{value:,.0f}" for value in result["rounds"])
            name = run["op"] if run["system"] == "snakepit" else f"{run['op']}, {run['system']}"
            lines.append(f"\n{name}: median {result['median']:,.0f} {result['unit']} ({rounds})")
    worst = max((run.get("others_cores", 0.0) for run in results.runs), default=0.0)
    lines.append(f"\nOther processes used up to {worst:.2f} cores during a measurement.")
    if worst > OTHERS_CORES_MAX:
        lines.append("**The machine was busy: do not use these results to compare systems.**")
    return "\n".join(lines) + "\n"


def _state(results: Results, flags: argparse.Namespace) -> list[str]:
    lines = [
        "| op | clients | nodes | snakepit op/s | etcd op/s | ratio | snakepit p50, p99 | etcd p50, p99 |",
        "|---|---|---|---|---|---|---|---|",
    ]
    for cell in state_cells(flags):
        snakepit, etcd = results.rounds("snakepit", cell), results.rounds("etcd", cell)
        ratio = f"{_rate(snakepit) / _rate(etcd):.2f}" if snakepit and etcd else "-"
        name = f"{cell.op} | {cell.clients} | {cell.target}"
        rates = f"{_rate(snakepit):,.0f} | {_rate(etcd):,.0f} | {ratio}"
        lines.append(f"| {name} | {rates} | {_latencies(snakepit)} | {_latencies(etcd)} |")
    return lines


def _calls(results: Results) -> list[str]:
    """Compare each system with three nodes of Snakepit."""
    runs = [run for run in results.runs if run["op"] == "call"]
    lines = [
        "",
        "| callers | system | calls/s | speedup of snakepit | p50 | p90 | p99 | errors | others' cores |",
        "|---|---|---|---|---|---|---|---|---|",
    ]
    for clients, system in sorted({(run["clients"], run["system"]): None for run in runs}, key=_clients):
        cell = Cell("call", clients)
        snakepit, rounds = results.rounds("snakepit", cell), results.rounds(system, cell)
        speedup = f"{_rate(snakepit) / _rate(rounds):.2f} x" if snakepit and _rate(rounds) else "-"
        p50, p90, p99 = (f"{_ms(rounds, name):.2f} ms" for name in ("p50", "p90", "p99"))
        errors = sum(sum(result["errors"].values()) for result in rounds)
        others = f"{results.others_cores(system, cell):.2f}"
        columns = [clients, system, f"{_rate(rounds):,.0f}", speedup, p50, p90, p99, errors, others]
        lines.append(f"| {' | '.join(map(str, columns))} |")
    return lines


def _clients(row: tuple[int, str]) -> int:
    return row[0]


def _rate(rounds: list[dict[str, Any]]) -> float:
    return statistics.median(result["operations_per_s"] for result in rounds) if rounds else 0.0


def _ms(rounds: list[dict[str, Any]], name: str) -> float:
    return float(statistics.median(result["latency_us"][name] for result in rounds)) / 1000


def _latencies(rounds: list[dict[str, Any]]) -> str:
    return f"{_ms(rounds, 'p50'):.2f}, {_ms(rounds, 'p99'):.2f} ms" if rounds else "-"
