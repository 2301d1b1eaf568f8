"""Measure the CPU time that Python spends on values, beside the previous release.

A figure is the sum of the client and the worker, on one node with a project's defaults. The two releases
alternate, and each uses its own interpreter.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from bench_lib.singles import add_binary

PROGRAM = Path(__file__).parents[1] / "programs" / "value_tools.py"
PROJECT = '[project]\nname = "values"\nversion = "0"\n\n[tool.snakepit]\nadapter = "value_tools"\n'
STARTS = 10
IMPORTS = {
    "import snakepit": "import snakepit",
    "the imports of a worker": "import snakepit.worker._worker, snakepit.worker._jobs._steps",
}


def start_ms(python: str, code: str) -> float:
    """Return the least CPU time of several processes that run some code."""

    def once() -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run([python, "-c", code], check=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1000

    return min(once() for _ in range(STARTS))


def measure(python: str, binary: str) -> dict[str, float]:
    """Return the milliseconds of each workload."""
    with tempfile.TemporaryDirectory() as project:
        shutil.copy(PROGRAM, project)
        Path(project, "pyproject.toml").write_text(PROJECT)
        command = [python, "-c", "import sys, value_tools; value_tools.main(*sys.argv[1:])", project, binary]
        output = subprocess.run(command, cwd=project, check=True, stdout=subprocess.PIPE, text=True).stdout
    figures: dict[str, float] = json.loads(output.splitlines()[-1])
    return figures | {name: start_ms(python, code) for name, code in IMPORTS.items()}


def main(parser: argparse.ArgumentParser) -> None:
    """Print the medians of both releases, and of their ratio in each round."""
    add_binary(parser)
    parser.add_argument("--rounds", type=int, default=5, help="(5)")
    options = parser.parse_args()
    previous = os.environ["SNAKEPIT_PREVIOUS_PYTHON"], os.environ["SNAKEPIT_PREVIOUS_BIN"]
    current = sys.executable, os.path.abspath(options.binary)
    rounds = [(measure(*previous), measure(*current)) for _ in range(options.rounds)]
    print(f"{'CPU time in ms':34}{'previous':>10}{'this':>10}{'ratio':>8}")
    for name in rounds[0][0]:
        before, after = (statistics.median(pair[side][name] for pair in rounds) for side in (0, 1))
        ratio = statistics.median(new[name] / old[name] for old, new in rounds)
        print(f"{name:34}{before:10.3f}{after:10.3f}{ratio:8.2f}")
