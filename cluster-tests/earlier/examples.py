"""Runs the documented examples of an earlier release with today's program and package.

Usage: examples.py FORMAT

SNAKEPIT_BIN is the program, and this Python needs today's package with its dependencies for development.
`failing.txt` lists the examples that fail today. It may only get shorter: the exit code is 1 if another
example fails, if an example of the list passes and is still listed, or if an example does not run.
"""

import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The number of examples. A program that ends early, or skips an example, reports no failure for it.
EXAMPLES = {
    "format-0": 114,
    "format-1": 96,
    "format-2": 175,
    "format-3": 68,
    "format-4": 79,
    "format-5": 58,
    "format-6": 64,
    "format-7": 66,
    "format-8": 75,
    "format-9": 64,
}
# Parts of an example's name that are different in each run.
CHANGING = {
    r"demo-\d+": "demo",
    r"[0-9a-f]{8}-[0-9a-f-]{27}": "ID",
    r"\d{4}-\d\d-\d\dT[\d:]{8}Z": "TIME",
    re.escape(sys.prefix): "VENV",
    re.escape(str(HERE)): "EARLIER",
    r"\S*/tmp\.\w+": "TEMPORARY",
}


def main(format_name: str) -> int:
    """Run all examples, and compare those that fail with the list."""
    listed = (HERE / "failing.txt").read_text("utf-8").splitlines()
    listed = {line for line in listed if line.startswith(f"{format_name} ")}
    run = subprocess.run(
        [HERE / format_name / "programs/run.sh"],
        check=False,
        text=True,
        encoding="utf-8",
        stdout=subprocess.PIPE,
    )
    print(run.stdout)
    results = [line for line in run.stdout.splitlines() if line.startswith(("ok  ", "FAILED  "))]
    failed = {f"{format_name} {name(line)}" for line in results if line.startswith("FAILED")}
    for example in sorted(failed - listed):
        print(f"This example of an earlier release no longer works: {example}")
    for example in sorted(listed - failed):
        print(f"This example works again, so remove it from failing.txt: {example}")
    is_complete = len(results) == EXAMPLES[format_name]
    if not is_complete:
        print(f"{len(results)} examples have run instead of {EXAMPLES[format_name]}, see above.")
    return not is_complete or failed != listed


def name(result: str) -> str:
    """The name of an example, without its result."""
    text = result.split(maxsplit=1)[1]
    text = text.split(": exit code ")[0] if text.startswith("commands.sh") else text.split(": ")[0]
    for pattern, replacement in CHANGING.items():
        text = re.sub(pattern, replacement, text)
    return " ".join(text.split())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
