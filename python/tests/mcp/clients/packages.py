"""Installs the packages that cannot be in the environment of the tests. They are kept in `target`."""

from __future__ import annotations

import fcntl
import functools
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

SOURCE = Path(__file__).parent
_ROOT = Path(__file__).parents[4]
LOCKS = _ROOT / "python/locks"
# Runs in the root of the clone, with the mirrors that pip is configured for.
UV = ("bash", "-c", '. "$0"; use_pip_settings; exec "$venv/bin/uv" "$@"', str(_ROOT / "scripts/lib.sh"))
_CACHE = _ROOT / "target" / "mcp-clients"
_JAVASCRIPT = ("@modelcontextprotocol/conformance@0.2.0-alpha.12", "@modelcontextprotocol/sdk@1.32.3")
_NODE_MAJOR = 26


@functools.cache
def node() -> Path:
    """A Node.js that is new enough: that of this machine, or of a package of npm."""
    if installed := shutil.which("node"):
        version = subprocess.run([installed, "--version"], capture_output=True, text=True, check=True).stdout
        if int(version.removeprefix("v").partition(".")[0]) >= _NODE_MAJOR:
            return Path(installed)
    package = f"node-linux-{'arm64' if platform.machine() == 'aarch64' else 'x64'}"
    return npm(f"{package}@{_NODE_MAJOR}.15.1") / "node_modules" / package / "bin/node"


def javascript() -> Path:
    """The folder whose `node_modules` has the conformance suite and the TypeScript client."""
    return npm(*_JAVASCRIPT)


def mcp_1() -> Path:
    """The folder with release 1 of the Python client and its dependencies."""
    return pip("mcp-1")


def fastmcp_tasks() -> Path:
    """The folder with FastMCP, its extension for tasks, and their dependencies."""
    return pip("fastmcp-tasks")


def pip(group: str) -> Path:
    """The folder with the packages of a dependency group in pyproject.toml, as its lock file pins them."""
    lock = LOCKS / f"{group}.txt"
    command = [*UV, "pip", "install", "--quiet", "--python", sys.executable, "-r", str(lock)]
    return _install(f"{lock.read_text()} {sys.version}", lambda folder: [*command, "--target", folder])


def npm(*packages: str) -> Path:
    assert shutil.which("npm"), (
        "there is no program npm; install it, on Debian with: sudo apt-get install npm"
    )
    options = ["--no-save", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"]
    return _install(
        " ".join(packages), lambda folder: ["npm", "install", "--prefix", folder, *options, *packages]
    )


def _install(content: str, command: Callable[[str], list[str]]) -> Path:
    """Run a command that fills a folder, unless an earlier run has installed the same content."""
    folder = _CACHE / hashlib.sha256(content.encode()).hexdigest()[:12]
    _CACHE.mkdir(parents=True, exist_ok=True)
    # Tests run in several processes.
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            # An interrupted installation must not look complete.
            with tempfile.TemporaryDirectory(dir=_CACHE) as temporary:
                partial = os.path.join(temporary, "partial")
                subprocess.run(command(partial), check=True)
                os.rename(partial, folder)
    return folder
