"""Runs the Python blocks of a page in one namespace. It imports nothing that a user may lack."""

from __future__ import annotations

import os
import sys
from typing import Any

END = "end-of-block"


def _run_blocks() -> None:
    """Run each block that arrives on standard input."""
    sys.path.insert(0, os.getcwd())
    names: dict[str, Any] = {"__name__": "__main__"}
    block: list[str] = []
    for line in sys.stdin:
        if line != f"{END}\n":
            block.append(line)
            continue
        exec(compile("".join(block), "the block", "exec"), names)
        block.clear()
        print(END, flush=True)


if __name__ == "__main__":
    _run_blocks()
