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
# Time for the response, in addition to the measured time.
EXTRA_TIMEOUT_S = 60.0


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
    """Base class of systems that a driver process calls. `driver` is set once the system has started."""

    driver: Driver | None = None

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Let the driver measure a cell."""
        assert self.driver is not None
        return self.driver.measure(cell, flags)
