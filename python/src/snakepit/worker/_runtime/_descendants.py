"""Kills the processes that the tools of this worker have started. Only on Linux."""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path
from typing import Final

# Such a process removes shared memory as soon as all processes that use it have ended, and then ends.
_RESOURCE_TRACKER: Final = b"multiprocessing.resource_tracker"


def kill() -> None:
    """Kill all children of this process and their children, except Python's resource trackers."""
    parents = _parents()
    found, last = set[int](), {os.getpid()}
    while last:
        last = {pid for pid, parent in parents.items() if parent in last} - found
        found |= last
    for pid in found:
        with contextlib.suppress(OSError):
            if _RESOURCE_TRACKER not in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGKILL)


def _parents() -> dict[int, int]:
    """The parent of each process."""
    parents = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        # A process may end meanwhile. Its name is in parentheses and may contain any character.
        with contextlib.suppress(OSError):
            fields = stat.read_text(errors="replace").rpartition(")")[2].split()
            parents[int(stat.parent.name)] = int(fields[1])
    return parents
