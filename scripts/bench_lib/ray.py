"""Ray with two actors."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from bench_lib.environments import python_with
from bench_lib.talk import Driven, Driver

RAY = "ray==2.60.0"


class Ray(Driven):
    """Ray with default settings, without the dashboard.

    `wait_mode` is `wait` or `get`: whether the driver waits for any running call, or for the oldest one.
    """

    def __init__(self, wait_mode: str = "wait") -> None:
        self.name = "ray" if wait_mode == "wait" else f"ray {wait_mode}"
        self.wait_mode = wait_mode
        self.python = python_with(RAY)
        self.home = Path()

    def start(self, folder: Path) -> None:
        """Start Ray in a temporary home: its sockets need a short path, and its files must not remain."""
        self.driver = None
        self.home = Path(tempfile.mkdtemp(prefix="sp-ray-"))
        # Without this file, Ray asks the metadata services of clouds where it runs, even without statistics.
        (self.home / "ray_bootstrap_config.yaml").write_text("{}\n")
        env = {"HOME": str(self.home), "RAY_USAGE_STATS_ENABLED": "0"}
        # In spite of its name, this keeps Ray on loopback on all systems.
        env["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
        log = folder / "log"
        self.driver = Driver(self.python, "ray_calls", self.home, self.wait_mode, log=log, env=env)
        self.driver.wait_ready()

    def stop(self) -> None:
        """Stop the driver and all processes of Ray, which are its descendants."""
        if self.driver:
            self.driver.child.stop(20.0)
        if self.home.name.startswith("sp-ray-"):
            shutil.rmtree(self.home, ignore_errors=True)

    def pids(self) -> list[int]:
        """Return the process id of the driver."""
        return [self.driver.child.pid] if self.driver else []
