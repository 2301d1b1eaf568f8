"""Measure the time from saving a file to the first answer of the new code, under `snakepit dev`.

The project is the one that `snakepit init` writes. The target is 1 s.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from snakepit import Client, connect
from snakepit._local import _ports

from bench_lib.singles import add_binary

TIMEOUT_S = 60


def measure(client: Client, file: Path, greeting: str, original: str) -> float:
    """Save a new greeting, and return the seconds until a call answers with it."""
    began = time.perf_counter()
    file.write_text(original.replace("hello", greeting))
    while client.call("greet", name="ada").value != {"text": f"{greeting} ada"}:
        assert time.perf_counter() - began < TIMEOUT_S, "the new code does not answer"
        time.sleep(0.02)
    return time.perf_counter() - began


def main(parser: argparse.ArgumentParser) -> None:
    """Print the median and the range of the times."""
    add_binary(parser)
    parser.add_argument("--rounds", type=int, default=20, help="number of saves (20)")
    options = parser.parse_args()
    binary = Path(options.binary).resolve()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "chat"
        subprocess.run([binary, "init", folder], check=True, capture_output=True)
        port = _ports.reserve_base(1, stack)
        command = [str(binary), "dev", "--base-port", str(port), "--python", sys.executable]
        dev = stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=subprocess.PIPE, text=True))
        stack.callback(dev.terminate)
        for line in dev.stderr or ():
            assert not line.startswith("error"), line
            if line.startswith("serving"):
                break
        client = stack.enter_context(connect([f"127.0.0.1:{port}"]))
        file = folder / "chat_tools.py"
        original, times = file.read_text(), []
        for number in range(options.rounds):
            # The old worker exits meanwhile, and the saves fall anywhere between two scans.
            time.sleep(random.uniform(0.5, 0.7))  # noqa: S311
            times.append(measure(client, file, f"hi{number}", original))
    print(f"from save to answer: {median(times):.2f} s ({min(times):.2f} to {max(times):.2f})")
