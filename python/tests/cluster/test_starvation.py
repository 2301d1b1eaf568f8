"""Work that waits for slots beside idle workers is reported, with a remedy that works."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from snakepit import CallOptions, JobOptions
from snakepit._proto.cluster_v1_pb2 import ListPoolsRequest
from snakepit._transport._methods import LIST_POOLS
from tests.cluster import waiting_tools
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes


def test_starved_pools_name_their_remedy(gate: Gate, tmp_path: Path) -> None:
    folder = tmp_path / "cluster"
    with (
        local_cluster(adapter=waiting_tools, workers=1, dir=folder) as cluster,
        cluster.connect(timeout_s=WAIT_S) as client,
        ThreadPoolExecutor(4) as threads,
    ):

        def run(*words: str) -> subprocess.CompletedProcess[str]:
            command = [os.environ["SNAKEPIT_BIN"], *words, "--endpoints", cluster.endpoints[0]]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        def starved() -> set[str]:
            listed = client._sender.transport.unary(LIST_POOLS, ListPoolsRequest())
            return {pool.name for pool in listed.pools if pool.starvation}

        definition = {"adapter": waiting_tools.__name__, "size": 1, "python": sys.executable}
        for name in ("calls", "busy"):
            client.put_pool(
                name, definition | {"cwd": str(Path(__file__).parents[2]), "queue_timeout_ms": 300_000}
            )
        wait_until(lambda: [worker.state for worker in client.workers()] == ["ready"] * 3)
        try:
            # The busy pool begins first, so it would also be reported first.
            for tool, pool in [("compute", "busy"), ("sleep", "calls")] * 2:
                threads.submit(client.call, tool, gate=gate.path, options=CallOptions(pool=pool))
            for _ in range(2):
                client.submit("sleep", gate=gate.path, options=JobOptions(pool="default"))
            wait_until(lambda: {"default", "calls"} <= starved())

            remedy = "snakepit pool set calls slots=100 concurrency=thread"
            log = folder / "node-1/log"
            wait_until(lambda: log.read_text().count("mostly idle on CPU") >= 2)
            for text in (run("pool", "stats").stderr, run("doctor").stdout, log.read_text()):
                assert remedy in text
                assert "snakepit cluster up --slots 100" in text
                assert text.count("mostly idle on CPU") == 2, text
            assert run(*remedy.split()[1:]).returncode == 0
            wait_until(lambda: "calls" not in starved())
        finally:
            gate.open()
