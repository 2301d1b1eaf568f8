"""Operators take the version for a rollback from the table in upgrade.md, so it must match the program."""

from __future__ import annotations

import re
import tomllib

from snakepit import __version__
from tests.manual.examples import ROOT
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes


@needs_nodes
def test_the_table_has_the_state_machine_version_of_this_release() -> None:
    identity = ("--set=node.id=1", "--set=node.cluster_id=c", "--set=node.data_dir=d")
    highest = tomllib.loads(snakepit("node", "--print-config", *identity))["raft"]["machine_version_max"]
    page = (ROOT / "docs/operations/upgrade.md").read_text()
    assert re.findall(r"^\| ([\d.]+) \| \d+ \| (\d+) \|", page, re.MULTILINE)[0] == (
        __version__,
        str(highest),
    )
