"""Stores the results of all runs, and renders comparisons as Markdown tables.

A table is a list of rows and a mapping of columns. Each row pairs the rounds of one system with those of its
reference, and each column formats one figure of a row.
"""

from __future__ import annotations

import json
import operator
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Any, NamedTuple

from bench_lib.cells import Cell
from bench_lib.tables.ratios import ratio

# If other processes used more cores than this during a run, its results are not comparable.
OTHERS_CORES_MAX = 0.1
Run = dict[str, Any]


class Series(list[Run]):
    """The runs of one system in one cell, one for each round."""

    def values(self, *keys: str) -> list[Any]:
        """Return the field at this path in each result."""
        return [reduce(operator.getitem, keys, run["result"]) for run in self]

    def median(self, *keys: str) -> float:
        """Return the median of a field, or 0 if nothing was measured."""
        return float(statistics.median(self.values(*keys) or [0]))

    @property
    def rates(self) -> list[float]:
        """The operations per second in each round."""
        return self.values("operations_per_s")

    @property
    def rate(self) -> float:
        """The median of `rates`."""
        return self.median("operations_per_s")

    def latency_ms(self, quantile: str = "p50") -> float:
        """Return the median of a latency quantile over the rounds."""
        return self.median("latency_us", quantile) / 1000


class Row(NamedTuple):
    """The leading cells of a line, the series that it shows, and the one that this is compared with."""

    labels: Sequence[object]
    series: Series
    reference: Series


Columns = Mapping[str, Callable[[Row], object]]


@dataclass
class Results:
    """The results of all runs. They are written after each run, in case the benchmark is interrupted."""

    folder: Path
    machine: dict[str, Any]
    flags: dict[str, Any]
    runs: list[Run] = field(default_factory=list)

    def add(self, run: Run) -> None:
        """Add a run and write the file."""
        self.runs.append(run)
        content = {"machine": self.machine, "flags": self.flags, "runs": self.runs}
        (self.folder / "results.json").write_text(json.dumps(content, indent=2) + "\n")

    def series(self, system: str, cell: Cell) -> Series:
        """Return all rounds of a cell."""
        expected = {"system": system, **cell._asdict()}
        return Series(run for run in self.runs if run.items() >= expected.items())

    def row(self, labels: Sequence[object], system: str, cell: Cell, reference: str = "snakepit") -> Row:
        """Compare two systems in one cell. A system isn't compared with itself."""
        other = Series() if system == reference else self.series(reference, cell)
        return Row(labels, self.series(system, cell), other)


def table(labels: str, columns: Columns, rows: Iterable[Row]) -> list[str]:
    """Render the rows that were measured. `labels` is the header of their leading cells."""
    cells = ([*row.labels, *(show(row) for show in columns.values())] for row in rows if row.series)
    return markdown(" | ".join([labels, *columns]), cells)


def markdown(header: str, rows: Iterable[Sequence[object]]) -> list[str]:
    """Return the lines of a table followed by an empty line, or nothing if it has no rows."""
    lines = [f"| {' | '.join(map(str, row))} |" for row in rows]
    return [f"| {header} |", "|---" * len(header.split("|")) + "|", *lines, ""] if lines else []


def warnings(faults: Iterable[str]) -> list[str]:
    """Render the faults that make a table invalid."""
    return [f"**Wrong result: {fault}.**\n" for fault in faults]


def rate(row: Row) -> str:
    """The column with the median rate."""
    return f"{row.series.rate:,.0f}"


def speedup(row: Row) -> str:
    """The column that says how much faster the reference was, round by round."""
    return ratio(row.reference.rates, row.series.rates)


def relative_latency(row: Row) -> str:
    """The column with the median latency divided by that of the reference, round by round."""
    return ratio(row.series.values("latency_us", "p50"), row.reference.values("latency_us", "p50"))


def errors(row: Row) -> int:
    """The column with the number of errors in all rounds."""
    return sum(sum(counts.values()) for counts in row.series.values("errors"))


def latencies(*quantiles: str, digits: int = 2) -> Columns:
    """Return a column for each quantile."""

    def column(quantile: str) -> Callable[[Row], str]:
        return lambda row: f"{row.series.latency_ms(quantile):,.{digits}f} ms"

    return {quantile: column(quantile) for quantile in quantiles}


# The last columns for a `Stepper`, which measures CPU time per call and checks for lost updates.
COSTS: Columns = {
    "CPU of client": lambda row: f"{row.series.median('cpu_us', 'client'):,.0f} µs",
    "servers": lambda row: f"{row.series.median('cpu_us', 'servers'):,.0f} µs",
    "workers": lambda row: f"{row.series.median('cpu_us', 'workers'):,.0f} µs",
    "lost": lambda row: f"{sum(row.series.values('lost')):,} of {sum(row.series.values('calls')):,}",
    "errors": errors,
}
