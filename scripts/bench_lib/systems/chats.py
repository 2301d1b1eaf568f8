"""The systems of `scripts/bench chat`."""

from __future__ import annotations

import sys
from pathlib import Path

from snakepit import connect
from snakepit._proto.cluster_v1_pb2 import StatusRequest
from snakepit._transport._methods import STATUS

from bench_lib.systems.postgres import Postgres
from bench_lib.systems.snakepit import Cluster, wait_until
from bench_lib.systems.stepper import SnakepitSteps
from bench_lib.systems.talk import SCRIPTS

# What the pool of a project gets, from node/local/src/project.rs.
PROJECT = {
    "slots": 100,
    "concurrency": "thread",
    "instance": "prefer_worker",
    "cancel_grace_ms": 30_000,
    "drain_timeout_ms": 300_000,
    "typed_results": True,
}


class PostgresChats(Postgres):
    """The service with chats, on this number of servers."""

    application, program = "postgres_chats", "http_chats"

    def __init__(self, name: str, base_port: int, copies: int) -> None:
        super().__init__(base_port)
        self.name, self.standbys = name, copies - 1


class Project(Cluster):
    """Nodes with the pool of a project. Like any new cluster, they have the first node as their leader."""

    def __init__(self, binary: Path, base_port: int, nodes: int, workers: int) -> None:
        super().__init__(binary, base_port, [0] * nodes, adapter="bench_lib.programs.chat_tools")
        self.size = workers

    def start(self, folder: Path) -> None:
        """Start the nodes, add the pool, and wait for its workers."""
        super().start(folder)
        pool = {"adapter": self.adapter, "size": self.size, "python": sys.executable, "cwd": str(SCRIPTS)}
        with connect(self.endpoints) as client:
            client.put_pool("chat", PROJECT | pool)
        wait_until(lambda: all(self.ready_workers(node) >= self.size for node in range(len(self.workers))))


class SnakepitChats(SnakepitSteps):
    """A cluster with the driver for chats."""

    program = "snakepit_chats"

    def __init__(self, name: str, cluster: Cluster) -> None:
        super().__init__(name, cluster.binary, cluster.base_port, source=cluster.source)
        self.cluster = cluster

    def log_index(self) -> int:
        """Return the number of entries that the Raft log has had."""
        with connect(self.cluster.endpoints) as client:
            return int(client._sender.transport.unary(STATUS, StatusRequest()).last_log_index)

    def memory_mb(self) -> list[float]:
        """Return the memory of each node, without its executable."""
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in self.cluster.pids())
        return [int(text.partition("RssAnon:")[2].split()[0]) * 1024 / 1e6 for text in texts]
