"""The ASGI processes and the HTTP client that the services on Postgres and Restate share."""

from __future__ import annotations

import http.client
import json
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems.environments import python_with
from bench_lib.systems.snakepit import PYDANTIC, Cluster
from bench_lib.systems.stepper import SnakepitLoad, Stepper
from bench_lib.systems.talk import READY_S, SCRIPTS

PACKAGES = (
    "asyncpg==0.32.0",
    "aiohttp==3.14.5",
    "granian==3.0.0",
    "uvloop==0.24.0",
    "restate-sdk==1.5.5",
    PYDANTIC,
)
PROCESSES = 2


class Served(Stepper):
    """A system whose function runs in Granian, with uvloop and without a log of requests."""

    def __init__(self, base_port: int, workload: str = "steps", packages: Sequence[str] = ()) -> None:
        super().__init__()
        self.base_port, self.workload, self.python = base_port, workload, python_with(*PACKAGES, *packages)

    def serve(
        self, module: str, port: int, options: Sequence[object], folder: Path, env: Mapping[str, str]
    ) -> None:
        """Start a server for an application of `bench_lib.programs`."""
        command = [self.python, "-m", "granian", "--interface", "asgi", "--loop", "uvloop", "--no-ws"]
        address = ["--host", "127.0.0.1", "--port", port]
        self.workers.append(
            Child(
                [*command, *address, *options, f"bench_lib.programs.{module}:app"],
                folder / f"{module}-{port}.log",
                env={"PYTHONPATH": str(SCRIPTS), **env},
            )
        )

    def drive(self, ports: Sequence[int], folder: Path) -> None:
        """Start the driver when all these ports accept connections."""
        self.wait_until(lambda: all(map(_accepts, ports)))
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        self.start_driver(folder, "http_workloads", self.workload, *urls)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition is true. Exit with an error if a process ends, or after READY_S."""
        deadline = time.monotonic() + READY_S
        while not condition():
            for child in (*self.servers, *self.workers):
                if child.ended() or time.monotonic() > deadline:
                    last = "\n".join(child.log.read_text(errors="replace").splitlines()[-8:])
                    raise SystemExit(f"error: {self.name} does not start; end of {child.log.name}:\n{last}")
            time.sleep(0.1)


class WebLoad(SnakepitLoad):
    """A cluster whose load comes from the same HTTP client as that of the other systems."""

    def __init__(self, name: str, workload: str, cluster: Cluster) -> None:
        super().__init__(name, workload, cluster)
        self.python = python_with(*PACKAGES)

    def start(self, folder: Path) -> None:
        """Start the nodes, then the driver."""
        self.cluster.start(folder)
        self.start_driver(folder, "http_workloads", self.workload, self.cluster.web_url)


def require_free(ports: Sequence[int]) -> None:
    """Exit if a port is in use. Granian would share it with the other program, which would get our calls."""
    for port in ports:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                raise SystemExit(f"error: port {port} is in use\nhint: choose another --base-port") from None


def post(port: int, path: str, content: object) -> bool:
    """Return whether a request succeeds."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=5.0)) as connection:
        try:
            connection.request("POST", path, json.dumps(content), {"content-type": "application/json"})
            return connection.getresponse().status < 300
        except (OSError, http.client.HTTPException):
            return False


def _accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
