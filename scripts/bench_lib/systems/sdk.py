"""Snakepit called with its Python client, for a comparison with the Python clients of other systems."""

from __future__ import annotations

import os
from pathlib import Path

from bench_lib.systems.snakepit import Cluster
from bench_lib.systems.talk import Driven, Driver


class Sdk(Driven, Cluster):
    """The same nodes, with load from the Python client."""

    def start(self, folder: Path) -> None:
        """Start the nodes, then the driver."""
        self.driver = None
        super().start(folder)
        python = Path(os.environ["SNAKEPIT_PYTHON"])
        self.driver = Driver(python, "snakepit_calls", self.endpoints, log=folder / "log")
        self.driver.wait_ready()

    def stop(self) -> None:
        """Stop the driver, then the nodes."""
        if self.driver:
            self.driver.child.stop()
        super().stop()

    def pids(self) -> list[int]:
        """Return the process ids of the nodes and the driver."""
        return [*super().pids(), *([self.driver.child.pid] if self.driver else [])]
