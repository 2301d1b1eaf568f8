"""A Redis server on loopback, and Redis with its Python client as a measured system."""

from __future__ import annotations

import shutil
import socket
import time
from contextlib import suppress
from pathlib import Path

from bench_lib.host import processes
from bench_lib.host.processes import Child
from bench_lib.systems.environments import python_with
from bench_lib.systems.talk import Driven

CLIENT = "redis==8.1.0"
SERVER = shutil.which("redis-server") or "redis-server"
READY_S = 30.0


def version() -> str:
    """Return the version of the installed Redis server."""
    return processes.output_of([SERVER, "--version"]).partition(" sha=")[0]


def start_server(folder: Path, children: list[Child], *, is_durable: bool) -> str:
    """Start a server on a free port, add it to `children`, and return its URL when it responds."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [SERVER, "--port", port, "--bind", "127.0.0.1", "--dir", folder, "--save", ""]
    log = ["--appendonly", "yes", "--appendfsync", "always"] if is_durable else ["--appendonly", "no"]
    server = Child([*command, *log], folder / "redis.log")
    children.append(server)
    deadline = time.monotonic() + READY_S
    while time.monotonic() < deadline and not server.ended():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port), 1.0) as connection:
            connection.sendall(b"PING\r\n")
            if connection.recv(16).startswith(b"+PONG"):
                return f"redis://127.0.0.1:{port}/0"
        time.sleep(0.05)
    raise SystemExit(f"error: redis-server does not respond\nhint: see {server.log}")


class Redis(Driven):
    """One Redis server without replicas, which waits for the disk before it confirms a write."""

    name = "redis-py"

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(CLIENT)

    def start(self, folder: Path) -> None:
        """Start the server, then the driver."""
        self.start_driver(folder, "redis_calls", start_server(folder, self.servers, is_durable=True))
