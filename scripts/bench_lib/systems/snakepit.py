"""Local clusters of Snakepit, with load from `snakepit bench`."""

from __future__ import annotations

import argparse
import http.client
import json
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any

from snakepit import LocalCluster, connect
from snakepit._proto.cluster_v1_pb2 import StatusRequest
from snakepit._transport._methods import STATUS

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.systems.environments import python_with
from bench_lib.systems.system import first_row
from bench_lib.systems.talk import SCRIPTS, Driver

ADAPTER = "bench_lib.programs.tools"
READY_S = 90.0
POLL_INTERVAL_S = 0.005
# Offsets from a node's client port: metrics, and the HTTP API.
HTTP_OFFSET, WEB_OFFSET = 200, 300
# The workers of each node when calls are compared. Every system has two workers in total.
THREE_NODES, ONE_NODE = (1, 1, 0), (2,)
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


def import_path(source: Path | None) -> dict[str, str]:
    """Return the environment with which a process imports the package in this folder instead of today's."""
    return {"PYTHONPATH": f"{source}{os.pathsep}{SCRIPTS}"} if source else {}


class Cluster:
    """A cluster with one node for each number in `workers`, on ports from `base_port`.

    `pool` has further settings of the pools. `tool` is the measured tool of `adapter`.
    `source` is the folder of another Python package for the workers.
    """

    def __init__(
        self,
        binary: Path,
        base_port: int,
        workers: Sequence[int] = (0, 0, 0),
        *,
        name: str = "snakepit",
        pool: Mapping[str, object] | None = None,
        tool: str = "noop",
        adapter: str = ADAPTER,
        source: Path | None = None,
    ) -> None:
        self.binary, self.base_port, self.workers, self.name = binary, base_port, workers, name
        self.pool, self.tool, self.adapter, self.source = pool or {}, tool, adapter, source
        self.folder = Path()
        self.endpoints = ",".join(f"127.0.0.1:{base_port + number}" for number in range(len(workers)))
        self.web_url = f"http://127.0.0.1:{base_port + WEB_OFFSET}"
        self.nodes: LocalCluster | None = None

    def start(self, folder: Path) -> None:
        """Start the nodes and wait for all workers."""
        self.folder = folder
        is_uniform = len(set(self.workers)) == 1 and not self.pool
        workers = self.workers[0] if is_uniform else 0
        self.nodes = LocalCluster(
            len(self.workers),
            binary=str(self.binary),
            dir=folder,
            base_port=self.base_port,
            adapter=self.adapter if workers else "",
            workers=workers,
            environment=import_path(self.source),
        ).start()
        if not is_uniform:
            # All nodes of a local cluster get the same pool, but changes of their settings files are kept.
            self.nodes.stop()
            for number, count in enumerate(self.workers, start=1):
                self._add_pool(folder / f"node-{number}" / "node.toml", count)
            self.nodes.start()
        wait_until(self._is_ready)

    def ready_workers(self, number: int = 0) -> float:
        """Return the number of ready workers of a node."""
        return self.metric("snakepit_worker_ready", number)

    def metric(self, name: str, number: int = 0) -> float:
        """Return the sum of a metric over its labels; 0 if it is missing or the node does not respond."""
        connection = http.client.HTTPConnection(
            "127.0.0.1", self.base_port + number + HTTP_OFFSET, timeout=2.0
        )
        try:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException):
            return 0.0
        finally:
            connection.close()
        lines = (line for line in text.splitlines() if line.startswith((name + " ", name + "{")))
        return sum(float(line.rpartition(" ")[2]) for line in lines)

    def log_index(self) -> int:
        """Return the index of the last entry in the Raft log."""
        with connect(self.endpoints) as client:
            return int(client._sender.transport.unary(STATUS, StatusRequest()).last_log_index)

    def stop(self) -> None:
        """End all nodes and their workers."""
        if self.nodes is not None:
            self.nodes.stop()

    def pids(self) -> list[int]:
        """Return the process ids of the nodes. Workers are their child processes."""
        return self.nodes.pids if self.nodes is not None else []

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure any operation of `snakepit bench`."""
        # The empty tool does not use its argument.
        value_bytes = 1 if cell.op == "call" and self.tool == "noop" else flags.value_bytes
        return first_row(
            processes.output_of(
                [
                    *(self.binary, "bench", "-o", "json", "--endpoints", self.endpoints, "--op", cell.op),
                    *("--clients", cell.clients, "--target", cell.target, "--value-bytes", value_bytes),
                    *("--duration", f"{flags.duration}s", "--warmup", f"{flags.warmup}s"),
                    *("--tool", self.tool),
                ]
            )
        )

    def failover(self, rounds: int) -> dict[str, Any]:
        """Kill the leader with SIGKILL in each round."""
        options = ["-o", "json", "--op", "failover", "--dir", self.folder, "--rounds", rounds]
        return dict(json.loads(processes.output_of([self.binary, "bench", *options])))

    def _is_ready(self) -> bool:
        return all(self.ready_workers(number) >= count for number, count in enumerate(self.workers))

    def _add_pool(self, settings: Path, workers: int) -> None:
        if workers:
            pool = {"adapter": self.adapter, "size": workers, "python": sys.executable, **self.pool}
            # Strings and numbers have the same syntax in TOML as in JSON.
            lines = [f"{key} = {json.dumps(value)}" for key, value in pool.items()]
            with settings.open("a") as file:
                file.write("\n".join(["", "[[pool]]", *lines, ""]))


class Clients(Cluster):
    """Three nodes, and a Python driver for each environment in `variants`. `name` selects the driver."""

    def __init__(
        self,
        binary: Path,
        base_port: int,
        variants: Mapping[str, Mapping[str, str]],
        source: Path | None = None,
    ) -> None:
        super().__init__(binary, base_port, THREE_NODES, name=next(iter(variants)), source=source)
        self.variants = variants
        self.drivers: dict[str, Driver] = {}

    def start(self, folder: Path) -> None:
        """Start the nodes, then the drivers."""
        super().start(folder)
        assert self.nodes is not None
        python, leader = Path(os.environ["SNAKEPIT_PYTHON"]), self.nodes.endpoints[self.nodes.leader() - 1]
        for name, env in self.variants.items():
            log = folder / f"{name}.log"
            self.drivers[name] = Driver(python, "snakepit_calls", self.endpoints, leader, log=log, env=env)
        for driver in self.drivers.values():
            driver.wait_ready()

    def stop(self) -> None:
        """Stop the drivers, then the nodes."""
        while self.drivers:
            self.drivers.popitem()[1].child.stop()
        super().stop()

    def pids(self) -> list[int]:
        """Return the process ids of the nodes and the drivers."""
        return [*super().pids(), *(driver.child.pid for driver in self.drivers.values())]

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure a cell with the selected client."""
        return self.drivers[self.name].measure(cell, flags)


class Project(Cluster):
    """Nodes with the pool of a project. Like any new cluster, they have the first node as their leader."""

    def __init__(
        self,
        binary: Path,
        base_port: int,
        nodes: int,
        workers: int,
        *,
        module: str = "chat_tools",
        packages: Sequence[str] = (),
    ) -> None:
        """`module` is in `bench_lib.programs`. With `packages`, the workers get their own environment."""
        super().__init__(binary, base_port, [0] * nodes, adapter=f"bench_lib.programs.{module}")
        self.size = workers
        self.runtime: dict[str, object] = {"python": sys.executable}
        if packages:
            ours = (f"{name}=={metadata.version(name)}" for name in ("grpcio", "hpack", "protobuf"))
            python = python_with(*ours, *packages)
            self.runtime = {"python": str(python), "env": import_path(SCRIPTS.parent / "python/src")}

    def start(self, folder: Path) -> None:
        """Start the nodes, add the pool, and wait for its workers."""
        super().start(folder)
        pool = {"adapter": self.adapter, "size": self.size, "cwd": str(SCRIPTS), **self.runtime}
        with connect(self.endpoints) as client:
            client.put_pool("chat", PROJECT | pool)
        wait_until(lambda: all(self.ready_workers(node) >= self.size for node in range(len(self.workers))))


def wait_until(condition: Callable[[], bool]) -> None:
    """Wait until a condition is true. Exit with an error after READY_S."""
    deadline = time.monotonic() + READY_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("error: the workers are not ready in time\nhint: --keep keeps the nodes' logs")
        time.sleep(POLL_INTERVAL_S)
