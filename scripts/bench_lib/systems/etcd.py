"""An etcd cluster of three members with default settings."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

from bench_lib.cells import Cell
from bench_lib.host import processes
from bench_lib.systems.system import first_row

ETCD = shutil.which("etcd") or "etcd"
ETCDCTL = shutil.which("etcdctl") or "etcdctl"
READY_S = 60.0


def version() -> str:
    """Return the version of the installed etcd."""
    return processes.output_of([ETCD, "--version"]).splitlines()[0]


class Etcd:
    """An etcd cluster. The load generator is an example program with the same code as `snakepit bench`."""

    name = "etcd"

    def __init__(self, base_port: int, generator: Path | None = None) -> None:
        self.generator = generator
        self.folder = Path()
        self.clients = [f"127.0.0.1:{base_port + number}" for number in range(3)]
        self.peers = [f"127.0.0.1:{base_port + 100 + number}" for number in range(3)]
        self.members: list[processes.Child] = []

    def start(self, folder: Path) -> None:
        """Start all members, and wait until they are healthy."""
        self.folder = folder
        for number in (1, 2, 3):
            self._start_member(number)
        deadline = time.monotonic() + READY_S
        command = [ETCDCTL, "--endpoints", ",".join(self.clients), "endpoint", "health"]
        env = os.environ | {"ETCDCTL_API": "3"}
        while subprocess.run(command, env=env, capture_output=True, check=False).returncode != 0:
            if time.monotonic() > deadline:
                raise SystemExit(f"error: etcd is not ready\nhint: see {folder}/node-1/log")
            time.sleep(0.1)

    def _start_member(self, number: int) -> None:
        folder = self.folder / f"node-{number}"
        folder.mkdir(parents=True)
        client, peer = self.clients[number - 1], self.peers[number - 1]
        members = ",".join(f"node-{i}=http://{address}" for i, address in enumerate(self.peers, 1))
        command = [
            *(ETCD, "--name", f"node-{number}", "--data-dir", str(folder / "data")),
            *("--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"),
            *("--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"),
            *("--initial-cluster", members, "--initial-cluster-token", "bench"),
        ]
        self.members.append(processes.Child(command, folder / "log"))

    def stop(self) -> None:
        """Kill the members. A leader would otherwise spend seconds trying to hand over."""
        while self.members:
            member = self.members.pop()
            member.process.kill()
            member.stop()

    def pids(self) -> list[int]:
        """Return the process ids of the members."""
        return [member.pid for member in self.members]

    def leader(self) -> int:
        """Return the number of the leader, from 1."""
        command = ["env", "ETCDCTL_API=3", ETCDCTL, "--endpoints", ",".join(self.clients), "-w", "json"]
        for member in json.loads(processes.output_of([*command, "endpoint", "status"])):
            if member["Status"].get("leader") == member["Status"]["header"]["member_id"]:
                return self.clients.index(member["Endpoint"]) + 1
        raise SystemExit(f"error: etcd has no leader\nhint: see {self.folder}/node-1/log")

    def load(self, cell: Cell, flags: argparse.Namespace) -> dict[str, Any]:
        """Measure Put or Range."""
        return first_row(
            processes.output_of(
                [
                    *(self.generator, "load", "--endpoints", ",".join(self.clients), "--op", cell.op),
                    *("--clients", cell.clients, "--target", cell.target, "--value-bytes", flags.value_bytes),
                    *("--duration", flags.duration, "--warmup", flags.warmup),
                ]
            )
        )
