"""Systems whose calls read and write a session: what all share, and Snakepit."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.host.processes import Child
from bench_lib.systems.snakepit import Cluster, import_path
from bench_lib.systems.talk import EXTRA_TIMEOUT_S, Driver

# A million variables take minutes to write.
PREPARE_TIMEOUT_S = 1800.0


class Stepper:
    """A system with a driver that runs `bench_lib.programs.steps`."""

    name: str
    # The variables in each session.
    variables = 2

    def __init__(self) -> None:
        self.driver: Driver | None = None
        self.servers: list[Child] = []
        self.workers: list[Child] = []

    def start(self, folder: Path) -> None:
        """Start servers, workers and the driver."""
        raise NotImplementedError

    def stop(self) -> None:
        """Stop the driver, then the workers, then the servers."""
        if self.driver:
            self.driver.child.stop(20.0)
            self.driver = None
        for children in (self.workers, self.servers):
            while children:
                children.pop().stop()

    def pids(self) -> list[int]:
        """Return the process ids of the driver, the servers and the workers."""
        drivers = [self.driver.child] if self.driver else []
        return [child.pid for child in (*drivers, *self.servers, *self.workers)]

    def server_pids(self) -> set[int]:
        """Return the ids of all processes of the servers. All others, except the driver, run the function."""
        return {process.pid for process in processes.tree(child.pid for child in self.servers)}

    def prepare(self, cell: Cell, flags: argparse.Namespace) -> None:
        """Create the sessions of a cell if they are missing, and note their counts."""
        assert self.driver is not None
        request = {**cell._asdict(), "variables": self.variables, "value_bytes": flags.value_bytes}
        self.driver.ask({"do": "prepare", **request}, PREPARE_TIMEOUT_S)

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure a cell, and check the counts. Processor time includes the calls of the warm-up."""
        assert self.driver is not None
        self.prepare(cell, flags)
        before = self._used_s(self.driver.child.pid)
        result = self.driver.measure(cell, flags)
        after, calls = self._used_s(self.driver.child.pid), max(1, result["calls"])
        result["cpu_us"] = {part: round((after[part] - before[part]) / calls * 1e6, 1) for part in after}
        return result | self.driver.ask({"do": "check"}, EXTRA_TIMEOUT_S)

    def _used_s(self, client: int) -> dict[str, float]:
        used = {"client": 0.0, "servers": 0.0, "workers": 0.0}
        servers = self.server_pids()
        for process in processes.tree(self.pids()):
            part = "client" if process.pid == client else "servers" if process.pid in servers else "workers"
            used[part] += process.used_s
        return used


class SnakepitSteps(Stepper):
    """Three nodes with one worker each. `source` has another Python package for workers and driver."""

    # The modules in `bench_lib.programs` with the tools, and with the driver.
    adapter, program = "step_tools", "snakepit_steps"

    def __init__(
        self, name: str, binary: Path, base_port: int, *, source: Path | None = None, variables: int = 2
    ) -> None:
        super().__init__()
        self.name, self.source, self.variables = name, source, variables
        self.cluster = Cluster(
            binary, base_port, (1, 1, 1), adapter=f"bench_lib.programs.{self.adapter}", source=source
        )

    def start(self, folder: Path) -> None:
        """Start the nodes, then the driver."""
        self.cluster.start(folder)
        python, endpoints, env = Path(sys.executable), self.cluster.endpoints, import_path(self.source)
        self.driver = Driver(python, self.program, endpoints, log=folder / "log", env=env)
        self.driver.wait_ready()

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
