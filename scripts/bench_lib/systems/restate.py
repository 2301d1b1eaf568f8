"""Restate on three nodes, with a virtual object in two ASGI processes."""

from __future__ import annotations

import json
import platform
from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems.asgi import PROCESSES, Served, post, require_free
from bench_lib.systems.environments import npm_package

VERSION = "1.8.1"
NODES = 3
# Distances from the port on which a node talks to the others.
INGRESS, ADMIN, SERVICE = 100, 200, 300
# One for each node. With the default of 24, fewer writes share an fsync, and 64 sessions are half as fast.
PARTITIONS = 3
# As in Snakepit, a write is confirmed when it is on the disks of two nodes.
SETTINGS = """
node-name = "node-{number}"
force-node-id = {number}
base-dir = {folder}
auto-provision = {is_first}
default-replication = 2
default-num-partitions = {partitions}
disable-telemetry = true
disable-prometheus = true
log-filter = "warn"
listen-mode = "tcp"
bind-ip = "127.0.0.1"
advertised-host = "127.0.0.1"
bind-port = {port}
advertised-address = "http://127.0.0.1:{port}"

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

    def __init__(self, base_port: int, workload: str = "steps") -> None:
        super().__init__(base_port, workload)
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
                    addresses=json.dumps([f"http://127.0.0.1:{other}" for other in ports]),
                    port=port,
                    ingress=port + INGRESS,
                    admin=port + ADMIN,
                )
            )
            self.servers.append(
                Child([self.binary, "--no-logo", "-c", settings], folder / f"node-{number}.log")
            )
        self.serve("restate_app", service, ["--http", "2", "--workers", PROCESSES], folder, {})
        deployment = {"uri": f"http://127.0.0.1:{service}"}
        self.wait_until(lambda: post(ports[0] + ADMIN, "/deployments", deployment))
        self.wait_until(lambda: all(post(port + INGRESS, "/Steps/ready/count", "") for port in ports))
        # Enough keys to reach every partition, so that none is still starting during the measurement.
        self.wait_until(lambda: all(post(ports[0] + INGRESS, f"/Steps/{key}/count", "") for key in range(30)))
        self.drive([port + INGRESS for port in ports], folder)

    def stop(self) -> None:
        """Kill the nodes. Their data is not needed, and the last one would wait in vain for the others."""
        for child in self.servers:
            child.process.kill()
        super().stop()
