"""A tool with the name of the one that nodes add. The import waits for the file START_GATE."""

from __future__ import annotations

import os
import time
from pathlib import Path

from snakepit import tool

while not Path(os.environ["START_GATE"]).exists():
    time.sleep(0.01)


@tool
def wait_for_job(job_id: str) -> str:
    """Return the id."""
    return f"own {job_id}"
