"""Local clusters of Snakepit, with load from `snakepit bench`."""

from __future__ import annotations

import argparse
import http.client
import shutil
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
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
PYDANTIC = "pydantic==2.14.4"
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
MANIFEST = """
[project]
name = "chat"
version = "0"

[tool.snakepit]
adapter = "bench_lib.programs.{module}"
"""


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
        wait_until(lambda: all(self.metric("snakepit_worker_ready", it) >= workers for it in range(NODES)))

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
    """A local cluster with a deployed project. Like any new cluster, it has the first node as its leader."""

    def __init__(
        self,
        binary: Path,
        base_port: int,
        env: Mapping[str, str],
        settings: Sequence[str],
        *,
        module: str = "chat_tools",
        packages: Sequence[str] = (PYDANTIC,),
        python: str = sys.executable,
    ) -> None:
        """`module` is in `bench_lib.programs`, and `settings` are those of `deploy --set`.

        `python` has the Python package that belongs to the binary.
        """
        # An empty path keeps this process's own package from the workers.
        super().__init__(binary, base_port, env={"SNAKEPIT_PYTHON": python, "PYTHONPATH": "", **env})
        self.manifest, self.settings = MANIFEST.format(module=module), list(settings)
        if packages:
            # Nodes can't install dependencies, because comparisons run without a network.
            [installed] = python_with(*packages).parents[1].glob("lib/*/site-packages")
            self.settings.append(f"env.PYTHONPATH={installed}")

    def start(self, folder: Path) -> None:
        """Start the nodes, and deploy the project, which waits for all workers."""
        super().start(folder)
        project = folder / "project"
        shutil.copytree(SCRIPTS / "bench_lib/programs", project / "bench_lib/programs")
        (project / "pyproject.toml").write_text(self.manifest)
        deploy = [self.binary, "deploy", project, "--endpoints", self.endpoints]
        processes.output_of([*deploy, *(f"--set={text}" for text in self.settings)], env=self.env)


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until a condition is true. Exit with an error after READY_S."""
    deadline = time.monotonic() + READY_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("error: the workers are not ready in time")
        time.sleep(POLL_INTERVAL_S)
