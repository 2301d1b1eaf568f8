"""The adapter of the workers that run jobs."""

from __future__ import annotations

import os
import time
from pathlib import Path

from snakepit import tool


@tool("Return the number and the time.", idempotent=True)
def quick(number: int) -> list[float]:
    """Do nothing else."""
    return [number, time.perf_counter()]


@tool("Wait to be killed.", idempotent=True)
def victim(path: str) -> None:
    """Note the time, the node and the process. Only the first attempt waits."""
    is_first = not Path(path).exists()
    with open(path, "ab", buffering=0) as file:
        file.write(f"{time.perf_counter()} {os.environ['SNAKEPIT_NODE_ID']} {os.getpid()}\n".encode())
    if is_first:
        time.sleep(600)
