"""Restate on three nodes, with a virtual object in two ASGI processes."""

from __future__ import annotations

import json
import math
import os
import platform
import re
from pathlib import Path

from bench_lib.host.processes import Child, output_of
from bench_lib.systems.asgi import PROCESSES, Served, post, require_free
from bench_lib.systems.environments import npm_package

VERSION = "1.8.1"
NODES = 3
# Distances from the port on which a node talks to the others.
INGRESS, ADMIN, SERVICE = 100, 200, 300
# One for each node. With the default of 24, fewer writes share an fsync, and 64 sessions are half as fast.
PARTITIONS = 3
# Starts of the service. Three connections reach both of its processes with a probability of 75%.
ATTEMPTS = 10
# As in Snakepit, a write is confirmed when it is on the disks of two nodes, and the nodes divide the CPUs
# among their threads. RocksDB's statistics and compression on loopback would only cost CPU time.
SETTINGS = """
node-name = "node-{number}"
force-node-id = {number}
base-dir = {folder}
auto-provision = {is_first}
default-replication = 2
default-num-partitions = {partitions}
default-thread-pool-size = {threads}
rocksdb-disable-statistics = true
rocksdb-perf-level = "disable"
disable-telemetry = true
disable-prometheus = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "127.0.0.1"
advertised-host = "127.0.0.1"
bind-port = {port}
advertised-address = "http://127.0.0.1:{port}"

[networking]
disable-compression = true

[metadata-client]
addresses = {addresses}

[ingress]
bind-address = "127.0.0.1:{ingress}"
advertised-address = "http://127.0.0.1:{ingress}"

[admin]
bind-address = "127.0.0.1:{admin}"
advertised-address = "http://127.0.0.1:{admin}"
disable-web-ui = true
"""


class Restate(Served):
    """All nodes have all roles. Jobs are one-way calls of a stateless service."""

    name = "restate"

    def __init__(self, base_port: int, workload: str = "steps", workers: int = PROCESSES) -> None:
        super().__init__(base_port, workload)
        self.size = workers
        # The package @restatedev/restate-server only selects this one, and reports its installation.
        processor = "arm64" if platform.machine() == "aarch64" else "x64"
        package = npm_package(f"@restatedev/restate-server-linux-{processor}", VERSION)
        self.binary = package / "bin/restate-server"

    def start(self, folder: Path) -> None:
        """Start the nodes and the service, register it, and start the driver."""
        ports, service = [self.base_port + number for number in range(NODES)], self.base_port + SERVICE
        require_free([service, *(port + offset for port in ports for offset in (0, INGRESS, ADMIN))])
        for number, port in enumerate(ports, start=1):
            settings = folder / f"node-{number}.toml"
            settings.write_text(
                SETTINGS.format(
                    number=number,
                    folder=json.dumps(str(folder)),
                    is_first=json.dumps(number == 1),
                    partitions=PARTITIONS,
                    threads=math.ceil(len(os.sched_getaffinity(0)) / NODES),
                    addresses=json.dumps([f"http://127.0.0.1:{other}" for other in ports]),
                    port=port,
                    ingress=port + INGRESS,
                    admin=port + ADMIN,
                )
            )
            self.servers.append(
                Child([self.binary, "--no-logo", "-c", settings], folder / f"node-{number}.log")
            )
        self._start_service(service, folder)
        deployment = {"uri": f"http://127.0.0.1:{service}"}
        self.wait_until(lambda: post(ports[0] + ADMIN, "/deployments", deployment))
        self.wait_until(lambda: all(post(port + INGRESS, "/Steps/ready/count", "") for port in ports))
        self._spread_connections(service, folder)
        self.drive([port + INGRESS for port in ports], folder)

    def _start_service(self, port: int, folder: Path) -> None:
        self.serve("restate_app", port, ["--http", "2", "--workers", self.size], folder, {})
        self.wait_until(lambda: len(_owners(port, "listening")) >= self.size)

    def _spread_connections(self, port: int, folder: Path) -> None:
        """Restart the service until all of its processes get calls.

        Each node sends all calls over one HTTP/2 connection, which the kernel gives to a random process. The
        first restart closes the connection of the registration, which carries no calls.
        """
        ingress = self.base_port + INGRESS
        for _ in range(ATTEMPTS):
            self.workers.pop().stop()
            self._start_service(port, folder)
            # Enough keys to reach every partition, so that none is still starting during the measurement.
            self.wait_until(lambda: all(post(ingress, f"/Steps/{key}/count", "") for key in range(30)))
            if len(_owners(port, "established")) == self.size:
                return
        raise SystemExit(f"error: Restate's nodes don't connect to all {self.size} processes of the service")

    def stop(self) -> None:
        """Kill the nodes. Their data is not needed, and the last one would wait in vain for the others."""
        for child in self.servers:
            child.process.kill()
        super().stop()


def _owners(port: int, state: str) -> set[str]:
    """Return the ids of the processes that have sockets on this port in a state."""
    return set(re.findall(r"pid=(\d+)", output_of(["ss", "-Htnp", "state", state, "sport", f":{port}"])))
