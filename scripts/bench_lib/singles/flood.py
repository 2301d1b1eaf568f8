"""Measure how much a flood of requests slows down another client.

The flood holds 3,000 connections with requests that never end, and opens 200 more connections each second.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import resource
import socket
import struct
import subprocess
import sys
import threading
import time
from statistics import median

from snakepit import LocalCluster

from bench_lib.singles import add_binary

CONNECTIONS = 3_000
ROUNDS = 4
HEADERS = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/snakepit.bridge.BridgeService/SetVariable",
    ":authority": "x",
    "content-type": "application/grpc",
    "te": "trailers",
}


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    """A frame of HTTP/2."""
    return struct.pack(">I", len(body))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + body


def incomplete_request() -> bytes:
    """The first bytes of a connection whose request announces 50 MiB and sends 16 KB."""
    names = [(name.encode(), value.encode()) for name, value in HEADERS.items()]
    block = b"".join(b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value for name, value in names)
    message = b"\0" + struct.pack(">I", 50 << 20) + bytes(16_000)
    settings = frame(4, 0, 0, b"")
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + frame(1, 4, 1, block) + frame(0, 0, 1, message)


class Flood:
    """Sends incomplete requests while it exists."""

    def __init__(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        self._address = (host, int(port))
        self._request = incomplete_request()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._arrive)

    def __enter__(self) -> None:
        self._connections = [self._connect() for _ in range(CONNECTIONS)]
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        for connection in self._connections:
            connection.close()

    def _connect(self) -> socket.socket:
        connection = socket.create_connection(self._address)
        connection.sendall(self._request)
        return connection

    def _arrive(self) -> None:
        while not self._stop.wait(0.005):
            # The node may refuse the connection.
            with contextlib.suppress(OSError):
                self._connect().close()


def latencies(binary: str, endpoint: str) -> dict[str, float]:
    """The median latency of one client by operation, in microseconds."""
    command = [binary, "-o", "json", "bench", "--endpoints", endpoint, "--clients", "1", "--duration", "3s"]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE)
    return {result["op"]: result["latency_us"]["p50"] for result in json.loads(output.stdout)}


def main(parser: argparse.ArgumentParser) -> None:
    """Measure with and without a flood in turn, and print the medians."""
    add_binary(parser)
    binary = parser.parse_args().binary
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    alone, flooded = [], []
    with LocalCluster(3, binary=binary) as cluster:
        endpoint = cluster.endpoints[0]
        for _ in range(ROUNDS):
            alone.append(latencies(binary, endpoint))
            with Flood(endpoint):
                flooded.append(latencies(binary, endpoint))
            time.sleep(1)
    for op in alone[0]:
        before, during = (median(run[op] for run in runs) for runs in (alone, flooded))
        sys.stdout.write(
            f"{op}: median latency {before:.0f} us alone, {during:.0f} us during the flood"
            f" ({during / before - 1:+.0%})\n"
        )
