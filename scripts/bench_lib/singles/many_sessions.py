"""Measure what many sessions cost one node: memory, disk, the time to start, and listing them.

The sessions are empty, and have random UUIDs as ids. All times are CPU times, so other load hardly
matters.
"""

from __future__ import annotations

import argparse
import os
import socket
import subprocess
import time
import uuid
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

from snakepit import LocalCluster

from bench_lib.host.processes import used_s
from bench_lib.singles import add_binary

CONNECTIONS = 250
IDLE_S = 20
BODY = '{"ttl_s":2592000}'


def create(cluster: LocalCluster, count: int) -> None:
    """Create sessions over HTTP. Plain sockets need a fraction of the CPU time of a client."""
    url = urlsplit(cluster.mcp_urls[0])
    rest = (
        f"Host: {url.netloc}\r\nContent-Type: application/json\r\nContent-Length: {len(BODY)}\r\n\r\n{BODY}"
    )
    with ExitStack() as stack:
        connections = [
            stack.enter_context(socket.create_connection((url.hostname, url.port)))
            for _ in range(CONNECTIONS)
        ]
        for done in range(0, count, CONNECTIONS):
            used = connections[: count - done]
            for connection in used:
                connection.sendall(f"PUT /v1/session?session={uuid.uuid4()} HTTP/1.1\r\n{rest}".encode())
            for connection in used:
                response = connection.recv(4096)
                assert response.startswith(b"HTTP/1.1 20"), response
                while not response.rstrip().endswith(b"}"):
                    part = connection.recv(4096)
                    assert part, response
                    response += part


def memory_mb(cluster: LocalCluster) -> int:
    """Return the resident memory of the node, including its executable."""
    pages = Path(f"/proc/{cluster.pids[0]}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGESIZE") // 10**6


def disk_mb(folder: Path) -> int:
    """Return the space that a folder takes. Snapshots are hard links, which count once."""
    command = ["du", "-s", "-B1", str(folder)]
    return int(subprocess.run(command, capture_output=True, check=False).stdout.split()[0]) // 10**6


def idle(cluster: LocalCluster) -> str:
    """Leave the node alone for a while, and describe what it needs."""
    before = used_s(cluster.pids)
    time.sleep(IDLE_S)
    share = (used_s(cluster.pids) - before) / IDLE_S
    return f"{memory_mb(cluster)} MB of memory, {share:.1%} of a core"


def command(cluster: LocalCluster, binary: str, line: str) -> str:
    """Run a command, and describe what it and the node needed."""
    before = used_s(cluster.pids)
    words = [binary, *line.split(), "--endpoints", cluster.endpoints[0], "--timeout", "5m"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, line
    node_s, own_s = used_s(cluster.pids) - before, usage.ru_utime + usage.ru_stime
    return f"node {node_s:.2f} s, command {own_s:.2f} s and {usage.ru_maxrss * 1024 // 10**6} MB"


def main(parser: argparse.ArgumentParser) -> None:
    """Fill a node in steps, and print the measurements after each."""
    add_binary(parser)
    parser.add_argument("--sessions", default="100000,1000000", help="numbers of sessions (100000,1000000)")
    options = parser.parse_args()
    counts = sorted(map(int, options.sessions.split(",")))
    environment = {"SNAKEPIT_LIMITS__SESSIONS_MAX": str(counts[-1])}
    with (
        TemporaryDirectory(prefix="snakepit-") as folder,
        LocalCluster(1, binary=options.binary, dir=folder, environment=environment) as cluster,
    ):
        data = Path(folder, "node-1/data")
        for existing, count in zip([0, *counts], counts, strict=False):
            print(f"{count} sessions")
            before = used_s(cluster.pids)
            create(cluster, count - existing)
            each_us = (used_s(cluster.pids) - before) / (count - existing) * 1e6
            print(f"  creating: {each_us:.0f} us each, then {memory_mb(cluster)} MB of memory")
            print(f"  in the next {IDLE_S} s: {idle(cluster)}")
            print(f"  disk: {disk_mb(data)} MB, of which the Raft log has {disk_mb(data / 'raft')} MB")
            cluster.kill(1)
            cluster.stop()
            cluster.start()
            print(f"  start after SIGKILL: {used_s(cluster.pids):.2f} s, {memory_mb(cluster)} MB of memory")
            print(f"  in the next {IDLE_S} s: {idle(cluster)}")
            for line in ["session ls --limit 100", "session ls --meta no=match", "session ls", "log verify"]:
                print(f"  {line}: {command(cluster, options.binary, line)}", flush=True)
