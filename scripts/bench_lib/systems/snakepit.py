"""Local clusters of Snakepit, with load from `snakepit bench`."""

from __future__ import annotations

import argparse
import http.client
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any

from snakepit import LocalCluster, connect
from snakepit._proto.cluster_v1_pb2 import StatusRequest
from snakepit._transport._methods import STATUS

from bench_lib.cells import NODES, Cell
from bench_lib.host import processes
from bench_lib.systems.environments import python_with
from bench_lib.systems.system import first_row
from bench_lib.systems.talk import SCRIPTS

ADAPTER = "bench_lib.programs.tools"
UVLOOP = "uvloop==0.24.0"
READY_S = 90.0
POLL_INTERVAL_S = 0.05
# Offsets from a node's client port: metrics, and the HTTP API.
HTTP_OFFSET, WEB_OFFSET = 200, 300
# What the pool of a project gets, from node/local/src/project.rs.
PROJECT = {
    "slots": 100,
    "concurrency": "thread",
    "instance": "prefer_worker",
    "cancel_grace_ms": 30_000,
    "drain_timeout_ms": 300_000,
    "typed_results": True,
}


def version(binary: Path) -> str:
    """Return the version of the binary."""
    return processes.output_of([binary, "--version"]).strip()


class Cluster:
    """Three nodes on ports from `base_port`. With an `adapter`, each has one worker."""

    name = "snakepit"

    def __init__(
        self, binary: Path, base_port: int, *, adapter: str = "", env: Mapping[str, str] | None = None
    ) -> None:
        self.binary, self.base_port, self.adapter, self.env = binary, base_port, adapter, env
        self.folder = Path()
        self.endpoints = ",".join(f"127.0.0.1:{base_port + number}" for number in range(NODES))
        self.web_url = f"http://127.0.0.1:{base_port + WEB_OFFSET}"
        self.nodes: LocalCluster | None = None

    def start(self, folder: Path) -> None:
        """Start the nodes and wait for all workers."""
        self.folder = folder
        workers = 1 if self.adapter else 0
        self.nodes = LocalCluster(
            NODES,
            binary=str(self.binary),
            dir=folder,
            base_port=self.base_port,
            adapter=self.adapter,
            workers=workers,
            environment=self.env,
        ).start()
        self._wait_for_workers(workers)

    def _wait_for_workers(self, count: int) -> None:
        wait_until(lambda: all(self.metric("snakepit_worker_ready", node) >= count for node in range(NODES)))

    def metric(self, name: str, number: int = 0) -> float:
        """Return the sum of a metric over its labels; 0 if it is missing or the node does not respond."""
        return sum(self._samples(name, number).values())

    def counters(self) -> Counter[str]:
        """Return the cluster's Raft `entries`, its gRPC `requests`, and the requests of each method."""
        counts: Counter[str] = Counter()
        # The gauge of the last index lags behind.
        with connect(self.endpoints) as client:
            counts["entries"] = client._sender.transport.unary(STATUS, StatusRequest()).last_log_index
        for node in range(NODES):
            for series, value in self._samples("snakepit_requests_total", node).items():
                counts["requests"] += int(value)
                counts[series.partition('call="')[2].partition('"')[0]] += int(value)
        return counts

    def _samples(self, name: str, number: int) -> dict[str, float]:
        connection = http.client.HTTPConnection(
            "127.0.0.1", self.base_port + number + HTTP_OFFSET, timeout=2.0
        )
        try:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException):
            return {}
        finally:
            connection.close()
        lines = (line for line in text.splitlines() if line.startswith((name + " ", name + "{")))
        return {series: float(value) for series, value in (line.rsplit(" ", 1) for line in lines)}

    def stop(self) -> None:
        """End all nodes and their workers."""
        if self.nodes is not None:
            self.nodes.stop()

    def pids(self) -> list[int]:
        """Return the process ids of the nodes. Workers are their child processes."""
        return self.nodes.pids if self.nodes is not None else []

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure any operation of `snakepit bench`."""
        return first_row(
            processes.output_of(
                [
                    *(self.binary, "bench", "-o", "json", "--endpoints", self.endpoints, "--op", cell.op),
                    *("--clients", cell.clients, "--target", cell.target, "--value-bytes", flags.value_bytes),
                    *("--duration", f"{flags.duration}s", "--warmup", f"{flags.warmup}s"),
                ]
            )
        )


class Project(Cluster):
    """Nodes with the pool of a project. Like any new cluster, they have the first node as their leader."""

    def __init__(
        self,
        binary: Path,
        base_port: int,
        workers: int,
        env: Mapping[str, str],
        *,
        module: str = "chat_tools",
        packages: Sequence[str] = (),
        uvloop: bool = False,
    ) -> None:
        """`module` is in `bench_lib.programs`. `packages` and `uvloop` need a separate environment."""
        super().__init__(binary, base_port, env=env)
        self.module = f"bench_lib.programs.{module}"
        self.size = workers
        self.settings: dict[str, object] = dict(PROJECT)
        self.runtime: dict[str, object] = {"python": sys.executable}
        if uvloop:
            packages = [*packages, UVLOOP]
        if packages:
            ours = (f"{name}=={metadata.version(name)}" for name in ("grpcio", "hpack", "protobuf"))
            python = python_with(*ours, *packages)
            path = f"{SCRIPTS.parent / 'python/src'}{os.pathsep}{SCRIPTS}"
            variables = {"PYTHONPATH": path} | ({"BENCH_UVLOOP": "1"} if uvloop else {})
            self.runtime = {"python": str(python), "env": variables}

    def start(self, folder: Path) -> None:
        """Start the nodes, add the pool, and wait for its workers."""
        super().start(folder)
        pool = {"adapter": self.module, "size": self.size, "cwd": str(SCRIPTS), **self.runtime}
        with connect(self.endpoints) as client:
            client.put_pool("chat", self.settings | pool)
        self._wait_for_workers(self.size)


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until a condition is true. Exit with an error after READY_S."""
    deadline = time.monotonic() + READY_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("error: the workers are not ready in time")
        time.sleep(POLL_INTERVAL_S)
