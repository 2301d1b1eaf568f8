"""Runs real MCP clients, each in a process of its own."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from tests.mcp.clients import packages


class Program:
    """A client in its own process. It prints its revision, and then makes a call for each line."""

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name = name
        self._process = process

    def read(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"the client {self.name} has ended; see the captured output"
        return json.loads(line)

    def call(self, tool: str, **arguments: Any) -> Any:
        print(json.dumps({"name": tool, "arguments": arguments}), file=self._process.stdin, flush=True)
        return self.read()

    def value(self, tool: str, **arguments: Any) -> Any:
        result = self.call(tool, **arguments)
        assert not result.get("isError"), (self.name, result)
        return result["structuredContent"]


@contextlib.contextmanager
def start(name: str, url: str) -> Iterator[Program]:
    environment = dict(os.environ)
    command = [sys.executable, str(packages.SOURCE / "client.py"), name, url]
    if name == "typescript":
        command = [str(packages.node()), str(packages.SOURCE / "client.cjs"), url]
        environment["NODE_PATH"] = str(packages.javascript() / "node_modules")
    elif name in ("mcp-1", "fastmcp-tasks"):
        # Without `site`, Python does not see the other release in this environment.
        command.insert(1, "-S")
        environment["PYTHONPATH"] = str(packages.mcp_1() if name == "mcp-1" else packages.fastmcp_tasks())
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment) as process:
        try:
            yield Program(name, process)
        finally:
            process.kill()
