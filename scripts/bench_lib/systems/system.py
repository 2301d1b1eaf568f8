"""The interface of measured systems, and the measurement of one cell."""

from __future__ import annotations

import argparse
import json
import resource
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.host.machine import busy_s


class System(Protocol):
    """A system that can be started, measured and stopped."""

    name: str

    def start(self, folder: Path) -> None:
        """Start the system with its data in an empty folder. Return when it is ready."""

    def stop(self) -> None:
        """End all of its processes, also if `start` failed or was interrupted."""

    def pids(self) -> list[int]:
        """Return its process ids. Descendants may be left out."""

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure one cell. The result has the keys of `snakepit bench -o json`."""


@contextmanager
def running(system: System, folder: Path, keep: bool) -> Iterator[None]:
    """Start a system with a new data folder. At the end, stop it and delete the folder."""
    with data(system.name, folder, keep) as data_folder:
        try:
            system.start(data_folder)
            yield
        finally:
            with processes.undisturbed():
                system.stop()


@contextmanager
def data(name: str, folder: Path, keep: bool) -> Iterator[Path]:
    """Create a folder for a system's data. Delete it at the end, unless `keep` is set."""
    data_folder = folder / "data" / f"{name.replace(' ', '-')}-{time.monotonic_ns()}"
    data_folder.mkdir(parents=True)
    try:
        yield data_folder
    finally:
        if not keep:
            shutil.rmtree(data_folder, ignore_errors=True)


def measure_cell(system: System, number: int, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
    """Measure a cell once. Also measure how many cores other processes used meanwhile."""
    started, busy, own = time.monotonic(), busy_s(), _own_s(system.pids())
    result = system.load(cell, flags)
    elapsed = time.monotonic() - started
    others_cores = max(0.0, (busy_s() - busy) - (_own_s(system.pids()) - own)) / elapsed
    rate, latency = result["operations_per_s"], result["latency_us"]
    say(
        f"{system.name:15} round {number + 1} {cell}: {rate:8.0f}/s,"
        f" p50 {latency['p50'] / 1000:.2f} ms, p99 {latency['p99'] / 1000:.2f} ms,"
        f" others used {others_cores:.2f} cores, errors {result['errors'] or 'none'}"
    )
    return {
        "system": system.name,
        "round": number + 1,
        **cell._asdict(),
        "others_cores": round(others_cores, 2),
        "result": result,
    }


def first_row(output: str) -> dict[str, Any]:
    """Return the first row of a JSON table."""
    return dict(json.loads(output)[0])


def say(text: str) -> None:
    """Print a message to standard error. Standard output has only the results."""
    print(text, file=sys.stderr, flush=True)


def _own_s(pids: list[int]) -> float:
    """Return the processor time of a system, of this program and of its ended children."""
    used = processes.used_s(pids)
    for target in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN):
        usage = resource.getrusage(target)
        used += usage.ru_utime + usage.ru_stime
    return used
