"""Systems whose loads are checked for lost updates and report CPU time: the base class, and Snakepit."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path
from typing import Any, Self

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.talk import EXTRA_TIMEOUT_S, Driven

# A million jobs take minutes to submit.
PREPARE_TIMEOUT_S = 1800.0


class Stepper(Driven):
    """A system whose driver prepares and checks each load, so that CPU time covers only the load."""

    def server_pids(self) -> set[int]:
        """Return the ids of all processes of the servers. All others, except the driver, run the function."""
        return {process.pid for process in processes.tree(child.pid for child in self.servers)}

    def counters(self) -> Counter[str]:
        """Return running totals, which a measurement reports per call."""
        return Counter()

    def prepare(self, cell: Cell) -> None:
        """Create the sessions of a cell if they are missing, and note their counts."""
        assert self.driver is not None
        self.driver.ask({"do": "prepare", **cell._asdict()}, PREPARE_TIMEOUT_S)

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure a cell, and check the counts. CPU time includes the calls of the warm-up."""
        assert self.driver is not None
        self.prepare(cell)
        counted = self.counters()
        before = self._used_s(self.driver.child.pid)
        result = self.driver.measure(cell, flags)
        after, calls = self._used_s(self.driver.child.pid), max(1, result["calls"])
        result["cpu_us"] = {part: round((after[part] - before[part]) / calls * 1e6, 1) for part in after}
        result["counts"] = {name: (total - counted[name]) / calls for name, total in self.counters().items()}
        return result | self.driver.ask({"do": "check"}, EXTRA_TIMEOUT_S)

    def _used_s(self, client: int) -> dict[str, float]:
        used = {"client": 0.0, "servers": 0.0, "workers": 0.0}
        servers = self.server_pids()
        for process in processes.tree(self.pids()):
            part = "client" if process.pid == client else "servers" if process.pid in servers else "workers"
            used[part] += process.used_s
        return used


class SnakepitLoad(Stepper):
    """A cluster and its driver. `workload` is `steps`, `jobs` or `chats`."""

    python = Path(sys.executable)

    def __init__(self, name: str, workload: str, cluster: Cluster) -> None:
        super().__init__()
        self.name, self.workload, self.cluster = name, workload, cluster

    @classmethod
    def of(cls, name: str, workload: str, binary: Path, base_port: int) -> Self:
        """Use three nodes with one worker each."""
        adapter = "bench_lib.programs.job_tools" if workload == "jobs" else "bench_lib.programs.step_tools"
        return cls(name, workload, Cluster(binary, base_port, adapter=adapter))

    def start(self, folder: Path) -> None:
        """Start the nodes, then the driver."""
        self.cluster.start(folder)
        self.start_driver(folder, "snakepit_workloads", self.workload, self.cluster.endpoints)

    def stop(self) -> None:
        """Stop the driver, then the nodes."""
        super().stop()
        self.cluster.stop()

    def pids(self) -> list[int]:
        """Return the process ids of the driver and the nodes."""
        return [*super().pids(), *self.cluster.pids()]

    def server_pids(self) -> set[int]:
        """Return the process ids of the nodes."""
        return set(self.cluster.pids())

    def counters(self) -> Counter[str]:
        """Return the Raft entries and requests so far."""
        return self.cluster.counters()

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Also report the memory of the largest node afterwards."""
        return super().load(cell, flags) | {"memory_mb": max(self.memory_mb())}

    def memory_mb(self) -> list[float]:
        """Return the resident memory of each node, without the pages of its executable."""
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in self.cluster.pids())
        return [int(text.partition("RssAnon:")[2].split()[0]) * 1024 / 1e6 for text in texts]
