"""Measure `snakepit deploy` after a change of the code, and `snakepit release rollback`, on three nodes.

The project is the one that `snakepit init` writes. The target for both is 3 s.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from snakepit import LocalCluster

from bench_lib.singles import add_binary


def main(parser: argparse.ArgumentParser) -> None:
    """Print the median and the range of the times, each until the new code has answered."""
    add_binary(parser)
    parser.add_argument("--rounds", type=int, default=10, help="number of deploys and of rollbacks (10)")
    options = parser.parse_args()
    binary = str(Path(options.binary).resolve())
    times: dict[str, list[float]] = {"deploy": [], "release rollback": []}
    with (
        tempfile.TemporaryDirectory() as parent,
        LocalCluster(3, binary=binary, environment={"SNAKEPIT_PYTHON": sys.executable}) as cluster,
    ):
        folder = Path(parent, "chat")
        subprocess.run([binary, "init", folder], check=True, capture_output=True)

        def measure(command: str, greeting: str) -> float:
            words = [binary, *command.split(), "--endpoints", ",".join(cluster.endpoints)]
            with cluster.connect() as client:
                began = time.perf_counter()
                subprocess.run(words, cwd=folder, check=True, capture_output=True)
                assert client.call("greet", name="ada").value == {"text": f"{greeting} ada"}
                return time.perf_counter() - began

        measure("deploy", "hello")
        file = folder / "chat_tools.py"
        original = file.read_text()
        for number in range(options.rounds):
            file.write_text(original.replace("hello", f"hi{number}"))
            for command, greeting in [("deploy", f"hi{number}"), ("release rollback", "hello")]:
                # The old workers exit meanwhile.
                time.sleep(1)
                times[command].append(measure(command, greeting))
    for command, seconds in times.items():
        print(f"{command}: {median(seconds):.2f} s ({min(seconds):.2f} to {max(seconds):.2f})")
