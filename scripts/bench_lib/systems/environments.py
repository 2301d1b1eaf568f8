"""Packages of the other systems, installed once per machine and outside the clone."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

from bench_lib.systems.system import say


def python_with(*requirements: str) -> Path:
    """Return the Python of an environment with these packages. Create the environment if it is missing."""
    version = f"py{sys.version_info[0]}.{sys.version_info[1]}"
    name = "+".join(text.replace("==", "-").replace("[redis]", "") for text in requirements)
    folder = _cache() / f"{name}-{version}"
    python, stamp = folder / "bin/python", folder / "complete"
    if not stamp.exists():
        say(f"== installing {' '.join(requirements)} into {folder}")
        _run([sys.executable, "-m", "venv", "--clear", str(folder)])
        _run([str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *requirements])
        stamp.touch()
    return python


def npm_package(name: str, version: str) -> Path:
    """Return the folder of a package of npm. Install it if it is missing, without running its scripts."""
    folder = _cache() / f"{name.rpartition('/')[2]}-{version}"
    stamp = folder / "complete"
    if not stamp.exists():
        if not shutil.which("npm"):
            raise SystemExit(
                f"error: {name} needs npm\nhint: install npm, or remove the system from --against"
            )
        say(f"== installing {name} {version} into {folder}")
        options = ["--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", "--silent"]
        _run(["npm", "install", "--prefix", str(folder), *options, f"{name}@{version}"])
        stamp.touch()
    return folder / "node_modules" / name


def _cache() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "snakepit/rivals"


def _run(command: list[str]) -> None:
    if subprocess.run(command, check=False).returncode != 0:
        raise SystemExit(
            f"error: {' '.join(command)} failed\nhint: see above, or remove the system from --against"
        )
