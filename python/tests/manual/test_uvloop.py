"""Runs the recipe for uvloop in a worker."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.manual.examples import Block, examples_of
from tests.mcp.clients.packages import LOCKS
from tests.support.fake_journal import FakeJournal, attempt
from tests.support.fake_node import FakeNode

ADAPTER = """
import asyncio

import use_uvloop
from snakepit import step, tool, workflow

def library():
    return type(asyncio.get_running_loop()).__module__

@tool
async def in_tool():
    return library()

@step
async def look():
    return library()

@workflow
async def in_step():
    return await look()
"""


@pytest.mark.skipif(sys.version_info >= (3, 14), reason="event loop policies are deprecated")
@examples_of("docs/guides/streaming.md", "Save CPU time with uvloop")
def test_tools_and_steps_run_on_uvloop(node: FakeNode, tmp_path: Path, examples: list[Block]) -> None:
    # In the tests' own environment, every worker would use it for its connection.
    install = ["install", "--quiet", "--constraint", str(LOCKS / "dev.txt"), "--target", str(tmp_path)]
    subprocess.run([sys.executable, "-m", "pip", *install, "uvloop"], check=True)
    (recipe,) = examples
    (tmp_path / "use_uvloop.py").write_text(recipe.text)
    (tmp_path / "adapter.py").write_text(ADAPTER)

    journal = FakeJournal(node)
    for slots in ("1", "4"):
        worker = journal.start("adapter", PYTHONPATH=str(tmp_path), SNAKEPIT_WORKER_SLOTS=slots)
        assert worker.ask("in_tool") == "uvloop"
        assert worker.value(attempt(worker, "in_step")) == "uvloop"
