"""Runs the command line against a cluster, and fills its log."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from typing import Any
from urllib.request import ProxyHandler, build_opener

from snakepit import LocalCluster, Session
from tests.support.waiting import WAIT_S


@dataclass
class Cli:
    endpoints: str

    def words(self, *words: object) -> list[str]:
        return [os.environ["SNAKEPIT_BIN"], *map(str, words), "--endpoints", self.endpoints]

    def run(self, *words: object, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(self.words(*words), capture_output=True, text=True, check=False, timeout=WAIT_S)
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def json(self, *words: object) -> Any:
        return json.loads(self.run(*words, "-o", "json").stdout)

    def lines(self, *words: object) -> list[Any]:
        return [json.loads(line) for line in self.run(*words, "-o", "json").stdout.splitlines()]

    def add_user(self, *words: str) -> str:
        """Returns the user's connection string."""
        return self.run("user", "add", *words).stdout.strip()


def get(cluster: LocalCluster, path: str) -> str:
    with build_opener(ProxyHandler({})).open(cluster.mcp_urls[0].removesuffix("/mcp") + path) as response:
        return str(response.read().decode())


def put_all(session: Session, values: dict[str, Any]) -> None:
    """Write one event for each value, in one request."""
    with session.transaction() as changes:
        for name, value in values.items():
            changes[name] = value
