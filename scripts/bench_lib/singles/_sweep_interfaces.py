"""Runs an operation of `sweep.toml` through each interface."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any
from urllib.parse import quote

from bench_lib.systems.snakepit import Cluster

TIMEOUT_S = 300
PAGE_ITEMS = 1000
# Parsing a whole page would count as the operation's CPU time, whereas nothing parses a command's output.
NEXT_PAGE = re.compile(rb'"next_page":("(?:[^"\\]|\\.)*")')


class OperationError(Exception):
    """An interface has reported a failure."""


class Interfaces:
    """The clients of a cluster. All of them use its first node, which is the leader."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def cli(self, text: str, until: str = "") -> bytes:
        """Run a command, and return its output."""
        command = [str(self.cluster.binary), *shlex.split(text), "-o", "json", "--timeout", f"{TIMEOUT_S}s"]
        command += ["--endpoints", self.cluster.endpoints]
        with (
            tempfile.TemporaryFile() as errors,
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as it,
        ):
            assert it.stdout is not None
            output = _read_until(it.stdout, until) if until else it.stdout.read()
            if until and output:
                it.kill()
            elif it.wait():
                errors.seek(0)
                raise OperationError((errors.read() or output).decode())
        return output

    def http(self, text: str, until: str = "") -> bytes:
        """Send a request, and return the bodies of all its pages."""
        method, path, body = (*text.split(" ", 2), "")[:3]
        pages = [self._request(method, path, body, until)]
        while "limit=" not in path and (found := NEXT_PAGE.search(pages[-1])):
            page = quote(json.loads(found[1]))
            pages.append(self._request(method, f"{path}&limit={PAGE_ITEMS}&page={page}", body))
        return b"".join(pages)

    def mcp(self, text: str, _until: str = "") -> bytes:
        """Call a tool with its arguments, or else a method."""
        name, _, arguments = text.partition(" ")
        method, params = name, "{}"
        if arguments:
            method, params = "tools/call", f'{{"name": "{name}", "arguments": {arguments}}}'
        body = f'{{"jsonrpc": "2.0", "id": 1, "method": "{method}", "params": {params}}}'
        answer = self._request("POST", "/mcp", body)
        if b'"isError":true' in answer or b'"result":' not in answer:
            raise OperationError(answer.decode())
        return answer

    def _request(self, method: str, path: str, body: str, until: str = "") -> bytes:
        address = self.cluster.web_url.removeprefix("http://")
        with closing(http.client.HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, body.encode() or None, {"content-type": "application/json"})
            response = connection.getresponse()
            answer = _read_until(response, until) if until else response.read()
        if response.status >= http.client.BAD_REQUEST:
            raise OperationError(answer.decode())
        return answer


def evaluate(text: str, names: dict[str, Any]) -> object:
    """Return the value of a Python expression, with all items if it is an iterator."""
    value = eval(text, names)  # noqa: S307
    return list(value) if isinstance(value, Iterator) else value


def _read_until(lines: Iterable[bytes], text: str) -> bytes:
    return next((line for line in lines if text.encode() in line), b"")
