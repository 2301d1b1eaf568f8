"""Runs the example in `examples/agent` with its scripted model."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.real_nodes import needs_nodes

MAIN = Path(__file__).parents[1] / "examples" / "agent" / "main.py"


@needs_nodes
def test_agent_continues_after_the_death_of_its_node(tmp_path: Path) -> None:
    command = [sys.executable, str(MAIN), "--model", "scripted"]
    output = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=300)
    work, plan, chat, file = output.split("\n$ snakepit var blame ")
    assert work.splitlines()[:5] == [
        "made a plan with 3 steps",
        "finished step 1: Collect the facts",
        "killed node 1 and its worker",
        "finished step 2: Write a draft",
        "finished step 3: Check the draft",
    ]
    assert "--- step-1.md\nNotes about this step: Collect the facts." in work
    # The last two columns of each version.
    authors = sorted(re.findall(r"(\w+) +(\d)$", plan, re.MULTILINE))
    assert authors == [("finish_step", "1"), ("finish_step", "2"), ("finish_step", "2"), ("make_plan", "1")]
    assert set(re.findall(r"(\w+) +(\d)$", chat, re.MULTILINE)) == set(authors)
    assert re.search(r"finish_step +1$", file, re.MULTILINE)
