"""The Python package of an earlier commit."""

from __future__ import annotations

import shutil
from pathlib import Path

from bench_lib.host import processes
from bench_lib.systems.talk import SCRIPTS


def checkout(commit: str, folder: Path) -> Path:
    """Return a folder with the Python package of a commit. It gets today's generated modules."""
    archive, source = folder / "before.tar", folder / "python/src"
    processes.output_of(
        ["git", "-C", SCRIPTS.parent, "archive", "-o", archive.resolve(), commit, "python/src"]
    )
    processes.output_of(["tar", "-xf", archive, "-C", folder])
    archive.unlink()
    for module in (SCRIPTS.parent / "python/src/snakepit/_proto").glob("*_pb2*.py"):
        shutil.copy(module, source / "snakepit/_proto")
    return source
