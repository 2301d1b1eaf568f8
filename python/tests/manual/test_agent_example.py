"""Runs the example in `examples/agent` with its scripted model."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.manual.examples import Block, examples_of
from tests.support.real_nodes import needs_nodes

FOLDER = Path(__file__).parents[2] / "examples" / "agent"


@needs_nodes
@examples_of("python/examples/agent/README.md", count=2)
def test_agent_continues_after_the_death_of_its_node(tmp_path: Path, examples: list[Block]) -> None:
    [commands, table] = examples
    # The tests have the package that the first line installs.
    _, run = commands.text.splitlines()
    _, script, *arguments = run.split()
    command = [sys.executable, str(FOLDER / script), *arguments]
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
    assert authors == sorted(re.findall(r"(\w+) +(\d)$", table.text, re.MULTILINE))
    assert table.text.splitlines()[0].split() in [line.split() for line in plan.splitlines()]
    assert set(re.findall(r"(\w+) +(\d)$", chat, re.MULTILINE)) == set(authors)
    assert re.search(r"finish_step +1$", file, re.MULTILINE)
