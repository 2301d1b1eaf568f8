"""Tools that hold their slots until a file exists, with and without using the processor."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

from snakepit import tool


@tool
def sleep(gate: str) -> None:
    while not Path(gate).exists():
        time.sleep(0.2)


@tool
def compute(gate: str) -> None:
    """The worker itself only waits for its child, which takes no time from other tests."""
    code = "import os, sys\nos.nice(19)\nwhile not os.path.exists(sys.argv[1]): pass"
    subprocess.run([sys.executable, "-c", code, gate], check=True)
