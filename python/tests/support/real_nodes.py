"""Clusters of real nodes, started with the program in SNAKEPIT_BIN."""

from __future__ import annotations

import contextlib
import http.client
import os
import subprocess
from collections import ChainMap
from pathlib import Path
from typing import Any

import grpc
import pytest

import snakepit_bridge_pb2_grpc as service
from snakepit import LocalCluster
from tests.support.waiting import WAIT_S

needs_nodes = pytest.mark.skipif(
    not os.environ.get("SNAKEPIT_BIN"), reason="SNAKEPIT_BIN does not name the snakepit program"
)
# On a busy machine, the default timeouts cause elections that no test has asked for.
SLOW_ELECTIONS = {
    "SNAKEPIT_RAFT__HEARTBEAT_INTERVAL_MS": "1000",
    "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MIN_MS": "4000",
    "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MAX_MS": "5000",
}
QUICK_ELECTIONS = {
    "SNAKEPIT_RAFT__HEARTBEAT_INTERVAL_MS": "250",
    "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MIN_MS": "1000",
    "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MAX_MS": "2000",
}


def local_cluster(
    nodes: int = 1,
    *,
    quick_elections: bool = False,
    environment: dict[str, str] | None = None,
    **options: Any,
) -> LocalCluster:
    """A cluster that keeps its leader on a busy machine. A killed or stopped leader is replaced at once.

    Pass `quick_elections` if the test freezes the leader, loses the quorum, or needs the vote of a restarted
    node. Otherwise, each of these takes 5 to 10 s.

    Later changes to `environment` apply to the nodes that start afterwards.
    """
    if not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program; scripts/test sets it")
    timeouts = QUICK_ELECTIONS if quick_elections else SLOW_ELECTIONS
    settings = ChainMap({} if environment is None else environment, timeouts)
    return LocalCluster(nodes, environment=settings, **options)


class RealNode:
    """A node of the cluster `team`, whose ports begin at `base`."""

    def __init__(self, folder: Path, number: int, base: int) -> None:
        folder.mkdir()
        self.address = f"127.0.0.1:{base}"
        self.data, self.settings = folder / "data", folder / "node.toml"
        self.settings.write_text(
            f'[node]\nid = {number}\ncluster_id = "team"\ninsecure = true\ndata_dir = "{self.data}"\n'
            f'[listen]\nclient = "{self.address}"\npeer = "127.0.0.1:{base + 100}"\n'
            f'http = "127.0.0.1:{base + 200}"\n'
        )
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        command = [os.environ["SNAKEPIT_BIN"], "node", "--config", self.settings]
        self._process = subprocess.Popen(command, env=os.environ | QUICK_ELECTIONS)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def metric(cluster: LocalCluster, name: str, label: str = "") -> float:
    """The sum of a metric on all nodes, over the series that have this text in their labels."""
    total = 0.0
    for endpoint in cluster.endpoints:
        host, port = endpoint.split(":")
        with contextlib.closing(http.client.HTTPConnection(host, int(port) + 200, timeout=WAIT_S)) as web:
            web.request("GET", "/metrics")
            response = web.getresponse()
            assert response.status == 200
            for line in response.read().decode().splitlines():
                series, _, value = line.rpartition(" ")
                if series.partition("{")[0] == name and label in series:
                    total += float(value)
    return total


def bridge_stub(endpoint: str) -> Any:
    """The generated stub, with a plain channel to a node."""
    return service.BridgeServiceStub(
        grpc.insecure_channel(endpoint, options=(("grpc.enable_http_proxy", 0),))
    )
