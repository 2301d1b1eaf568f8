"""Ray with two actors."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from bench_lib.host import processes
from bench_lib.systems.environments import python_with
from bench_lib.systems.stepper import Stepper
from bench_lib.systems.talk import Driven, Driver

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
        """Start Ray in a temporary home."""
        self.driver = None
        self.home, env = _new_home()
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


class RaySteps(Stepper):
    """Ray with two actors that keep sessions in memory. All its processes are descendants of the driver."""

    name = "ray"

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(RAY)
        self.home: Path | None = None

    def start(self, folder: Path) -> None:
        """Start Ray in a temporary home."""
        self.home, env = _new_home()
        self.driver = Driver(self.python, "ray_steps", self.home, log=folder / "log", env=env)
        self.driver.wait_ready()

    def stop(self) -> None:
        """Stop all processes, and delete the home."""
        super().stop()
        if self.home:
            shutil.rmtree(self.home, ignore_errors=True)

    def server_pids(self) -> set[int]:
        """Return the ids of all processes except the actors."""
        return {process.pid for process in processes.tree(self.pids()) if not _is_actor(process.pid)}


def _new_home() -> tuple[Path, dict[str, str]]:
    """Create a home for Ray, and return its environment. Its sockets need a short path."""
    home = Path(tempfile.mkdtemp(prefix="sp-ray-"))
    # Without this file, Ray asks the metadata services of clouds where it runs, even without statistics.
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")
    env = {"HOME": str(home), "RAY_USAGE_STATS_ENABLED": "0"}
    # In spite of its name, this keeps Ray on loopback on all systems.
    env["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
    return home, env


def _is_actor(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().startswith(b"ray::Sessions")
    return False
