"""Runs a driver program of `bench_lib.programs`. Each request and each response is one line of JSON."""

from __future__ import annotations

import argparse
import json
import select
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bench_lib.cells import Cell
from bench_lib.host.processes import Child

SCRIPTS = Path(__file__).resolve().parents[2]
READY_S = 90.0
# Time for the response, in addition to the measured time. A load ends after three or more calls of its
# slowest caller, and with 125 agents on a slow machine, one call takes 20 s.
EXTRA_TIMEOUT_S = 180.0


class Driver:
    """A driver process."""

    def __init__(
        self, python: Path, module: str, *arguments: object, log: Path, env: Mapping[str, str] | None = None
    ) -> None:
        command = [python, "-m", f"bench_lib.programs.{module}", *arguments]
        self.child = Child(command, log, env={"PYTHONPATH": str(SCRIPTS), **(env or {})}, piped=True)

    def wait_ready(self) -> None:
        """Wait for the first line, which says that the driver is ready."""
        self._response(READY_S)

    def measure(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure one cell of the table."""
        request = {"op": cell.op, "value_bytes": flags.value_bytes, "clients": cell.clients}
        request |= {"warmup": flags.warmup, "duration": flags.duration}
        return self.ask(request, flags.warmup + flags.duration + EXTRA_TIMEOUT_S)

    def ask(self, request: Mapping[str, object], timeout_s: float) -> dict[str, Any]:
        """Send a request, and return the response."""
        self.child.pipes[0].write(json.dumps(request).encode() + b"\n")
        return self._response(timeout_s)

    def _response(self, timeout_s: float) -> dict[str, Any]:
        output = self.child.pipes[1]
        readable, _, _ = select.select([output], [], [], timeout_s)
        line = output.readline() if readable else b""
        if not line:
            last = "\n".join(self.child.log.read_text(errors="replace").splitlines()[-5:])
            raise SystemExit(f"error: a driver did not respond; end of its log:\n{last}")
        return dict(json.loads(line))


class Driven:
    """Base class of systems whose load comes from a driver process. It stops their processes in order."""

    name: str
    # The interpreter that has the packages of the driver.
    python: Path

    def __init__(self) -> None:
        self.driver: Driver | None = None
        self.servers: list[Child] = []
        self.workers: list[Child] = []

    def start(self, folder: Path) -> None:
        """Start the servers, the workers and the driver."""
        raise NotImplementedError

    def start_driver(
        self, folder: Path, module: str, *arguments: object, env: Mapping[str, str] | None = None
    ) -> None:
        """Run a module of `bench_lib.programs`, and wait until it is ready."""
        self.driver = Driver(self.python, module, *arguments, log=folder / "log", env=env)
        self.driver.wait_ready()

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

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Let the driver measure a cell."""
        assert self.driver is not None
        return self.driver.measure(cell, flags)
