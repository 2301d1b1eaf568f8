"""Ray with two actors."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from bench_lib.host import processes
from bench_lib.systems.environments import python_with
from bench_lib.systems.stepper import Stepper

RAY = "ray==2.61.0"


class Ray(Stepper):
    """Ray with default settings, without the dashboard. All its processes are descendants of the driver."""

    name = "ray"

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(RAY)
        self.home: Path | None = None

    def start(self, folder: Path) -> None:
        """Start Ray in a temporary home, because its sockets need a short path."""
        self.home = Path(tempfile.mkdtemp(prefix="sp-ray-"))
        # Without this file, Ray asks the metadata services of clouds where it runs, even without statistics.
        (self.home / "ray_bootstrap_config.yaml").write_text("{}\n")
        env = {"HOME": str(self.home), "RAY_USAGE_STATS_ENABLED": "0"}
        # Despite its name, this keeps Ray on loopback on all systems.
        env["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
        self.start_driver(folder, "ray_workloads", self.home, env=env)

    def stop(self) -> None:
        """Stop all processes, and delete the home."""
        super().stop()
        if self.home:
            shutil.rmtree(self.home, ignore_errors=True)

    def server_pids(self) -> set[int]:
        """Return the ids of all processes except the actors."""
        return {process.pid for process in processes.tree(self.pids()) if not _is_actor(process.pid)}


def _is_actor(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().startswith(b"ray::Sessions")
    return False
