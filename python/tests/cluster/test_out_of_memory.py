"""Tests that a lack of memory ends a worker, and not its node."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.machines import ROOT
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import eventually

ADAPTER = "snakepit.demo.showcase"
COMMAND = [sys.executable, "-m", "snakepit.worker", "--adapter", ADAPTER]


def score(pid: int) -> int:
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())


@needs_nodes
@pytest.mark.parametrize("setting", ["start=fork", "start=spawn", f"command={json.dumps(COMMAND)}"])
def test_the_kernel_prefers_workers(setting: str) -> None:
    with local_cluster() as cluster, cluster.connect() as client:
        [node] = cluster.pids
        adapter = ["--adapter", ADAPTER, "--python", sys.executable]
        options = ["--size", "2", "--set", setting, "--endpoints", cluster.endpoints[0]]
        snakepit("pool", "add", "hungry", *adapter, *options)

        def pids() -> list[int]:
            ready = [worker.pid for worker in client.workers() if worker.pid]
            assert len(ready) == 2
            return ready

        assert [score(pid) for pid in eventually(pids)] == [min(score(node) + 500, 1000)] * 2


def test_systemd_keeps_the_node() -> None:
    assert "OOMPolicy=continue" in (ROOT / "packaging/snakepit.service").read_text().splitlines()
