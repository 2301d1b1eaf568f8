"""A Redis server on loopback, for Celery."""

from __future__ import annotations

import shutil
import socket
import time
from contextlib import suppress
from pathlib import Path

from bench_lib.host import processes
from bench_lib.host.processes import Child

CLIENT = "redis==8.2.1"
SERVER = shutil.which("redis-server") or "redis-server"
READY_S = 30.0


def version() -> str:
    """Return the version of the installed Redis server."""
    return processes.output_of([SERVER, "--version"]).partition(" sha=")[0]


def start_server(folder: Path, children: list[Child]) -> str:
    """Start a server on a free port, add it to `children`, and return its URL when it responds."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [SERVER, "--port", port, "--bind", "127.0.0.1", "--dir", folder, "--save", ""]
    log = ["--appendonly", "yes", "--appendfsync", "always"]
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
