"""What `repeat.py`, `kept_files.py` and `frameworks.py` share: commands, and a line for each comparison."""

import os
import subprocess
from pathlib import Path

# The names of the checks that have failed.
failed: list[str] = []


def check(what: str, got: object, expected: object) -> None:
    """Print whether a result is the expected one, and remember if it is not."""
    if got == expected:
        print(f"same: {what}", flush=True)
    else:
        print(f"DIFFERENT: {what}: {got!r:.300} instead of {expected!r:.300}", flush=True)
        failed.append(what)


def run(*words: str | Path, **environment: str) -> str:
    """The output of the program in SNAKEPIT_BIN, or its exit code and error."""
    command = [os.environ["SNAKEPIT_BIN"], *words]
    done = subprocess.run(
        command, check=False, capture_output=True, encoding="utf-8", env=os.environ | environment
    )
    return done.stdout if done.returncode == 0 else f"exit code {done.returncode}: {done.stderr}"


def works(what: str, *words: str | Path, **environment: str) -> None:
    """Check that a command succeeds."""
    output = run(*words, **environment)
    check(what, output if output.startswith("exit code") else "works", "works")
