"""Clusters that follow each other on the same ports, and a clock with which their history gets old."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from snakepit import Client, connect
from tests.support.clock import Clock
from tests.support.real_nodes import RealNode
from tests.support.waiting import WAIT_S, eventually

# A little more than the minimum age of a cut.
OUTAGE_S = 11 * 60


class Site:
    """Every process that the test starts shares the clock, and gets the variables of `set`."""

    def __init__(
        self, folder: Path, reserve_port: Callable[[], int], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        self.folder, self.clock = folder, Clock(folder)
        self._ports = [reserve_port() for _ in range(3)]
        self._monkeypatch = monkeypatch
        self._all: list[RealNode] = []
        self.nodes: list[RealNode] = []
        self.key = self.run("log", "keygen", folder / "signing.key", "--name", "test").stdout.split()[-1]
        self.set(**self.clock.environment, SNAKEPIT_AUDIT__SIGNING_KEY=str(folder / "signing.key"))
        self.set(SNAKEPIT_ENDPOINTS=f"127.0.0.1:{self._ports[0]}", SNAKEPIT_LISTEN__WEB=self.web)

    @property
    def web(self) -> str:
        """Only for a cluster of one node."""
        return f"127.0.0.1:{self._ports[0] + 300}"

    def set(self, **variables: str) -> None:
        for name, value in variables.items():
            self._monkeypatch.setenv(name, value)

    def unset(self, *names: str) -> None:
        for name in names:
            self._monkeypatch.delenv(name)

    def run(self, *words: object, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        command = [os.environ["SNAKEPIT_BIN"], *map(str, words)]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        assert code in (None, done.returncode), f"{words}\n{done.stdout}{done.stderr}"
        return done

    def text(self, *words: object, code: int = 0) -> str:
        done = self.run(*words, code=code)
        return done.stdout + done.stderr

    def json(self, *words: object) -> Any:
        return json.loads(self.run(*words, "-o", "json", "--timeout", f"{WAIT_S:.0f}s").stdout)

    def connect(self) -> Client:
        return connect([node.address for node in self.nodes], timeout_s=WAIT_S)

    def prepare(self, name: str, number: int = 1) -> RealNode:
        """A node without data."""
        self._all.append(RealNode(self.folder / f"{name}-{number}", number, self._ports[number - 1]))
        return self._all[-1]

    def start(self, node: RealNode) -> None:
        self.nodes.append(node)
        with self._monkeypatch.context() as patch:
            if len(self.nodes) > 1:
                patch.delenv("SNAKEPIT_LISTEN__WEB")
            node.start()

    def found(self, name: str, count: int = 1) -> None:
        for number in range(1, count + 1):
            self.start(self.prepare(name, number))
        self.json("cluster", "init", "--endpoints", ",".join(node.address for node in self.nodes))

    def stop(self) -> list[Path]:
        """Kill all nodes, and let their history get old enough. Returns their data directories."""
        nodes, self.nodes = self.nodes, []
        for node in nodes:
            node.kill()
        self.clock.advance(OUTAGE_S)
        return [node.data for node in nodes]

    def cut(self, *, days: int = 0) -> tuple[str, str]:
        """The option for a cut ten minutes and some days ago, however old the source is."""
        cut_s = self.clock.now_s() - 600 - days * 86400
        return "--remove-before", datetime.fromtimestamp(cut_s, UTC).isoformat()

    def restore(self, name: str, *words: object) -> Any:
        """Restore a node, and start it. Returns the command's result."""
        node = self.prepare(name)
        restored = self.json("restore", *words, "--config", node.settings)
        self.start(node)
        eventually(lambda: self.json("session", "ls"))
        return restored

    def grow(self, name: str) -> None:
        new = [self.prepare(name, number) for number in (2, 3)]
        for node in new:
            self.start(node)
        self.json("cluster", "add", *(node.address for node in new))

    def close(self) -> None:
        for node in self._all:
            node.kill()


def digests(*folders: Path) -> dict[Path, bytes]:
    files = (file for folder in folders for file in folder.rglob("*") if file.is_file())
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}
