"""Facts about the machine that influence the results."""

from __future__ import annotations

import os
import platform
import time
from pathlib import Path
from typing import Any

SYNC_LOOPS = 300


def facts(folder: Path, versions: dict[str, str]) -> dict[str, Any]:
    """Return facts about the machine and its disk, together with the versions of the measured programs."""
    cpu = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    memory = Path("/proc/meminfo").read_text().split()[1]
    return {
        "date": time.strftime("%Y-%m-%d"),
        "cores": os.cpu_count(),
        "cpu": cpu[0].partition(": ")[2] if cpu else platform.machine(),
        "memory_gib": round(int(memory) / 2**20, 1),
        "kernel": platform.release(),
        "fdatasync_us": _sync_us(folder),
        **versions,
        "load_before": os.getloadavg()[0],
    }


def busy_s() -> float:
    """Return the processor time of all cores since boot, in seconds."""
    user, nice, system, _, _, irq, softirq, *_ = map(
        int, Path("/proc/stat").read_text().split("\n")[0].split()[1:]
    )
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def _sync_us(folder: Path) -> dict[str, float]:
    """Measure how long fdatasync takes after appending 4 KiB to a file."""
    path, durations_us = folder / "sync", []
    with path.open("wb", buffering=0) as file:
        for _ in range(SYNC_LOOPS):
            file.write(b"x" * 4096)
            started = time.perf_counter()
            os.fdatasync(file.fileno())
            durations_us.append((time.perf_counter() - started) * 1e6)
    path.unlink()
    durations_us.sort()
    count = len(durations_us)
    return {"p50": round(durations_us[count // 2]), "p99": round(durations_us[count * 99 // 100])}
