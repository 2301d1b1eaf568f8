"""Sends single requests to the MCP endpoint of a node, with full control of headers and connections."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from tests.support.waiting import WAIT_S

MODERN, LEGACY = "2026-07-28", "2025-11-25"
VERSION = "io.modelcontextprotocol/protocolVersion"
CAPABILITIES = "io.modelcontextprotocol/clientCapabilities"
INITIALIZE = {"protocolVersion": LEGACY, "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}

Json = dict[str, Any]
# None removes a header.
Headers = Mapping[str, str | None]


@dataclass(frozen=True)
class Reply:
    """A whole response. `messages` has its JSON, or the events of its stream."""

    status: int
    headers: http.client.HTTPMessage
    messages: list[Json]

    @property
    def result(self) -> Json:
        assert self.status == 200, self
        assert "result" in self.messages[-1], self
        return dict(self.messages[-1]["result"])

    @property
    def fault(self) -> tuple[int, int]:
        """The HTTP status and the code of the error."""
        assert "error" in self.messages[-1], self
        return self.status, self.messages[-1]["error"]["code"]


@dataclass(frozen=True)
class Mcp:
    """A caller that speaks one revision, and adds `headers` to each request."""

    url: str
    revision: str = MODERN
    headers: Headers = field(default_factory=dict)

    def with_headers(self, headers: Headers) -> Mcp:
        return replace(self, headers={**self.headers, **headers})

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=WAIT_S)

    def send(self, connection: http.client.HTTPConnection, message: Json | bytes) -> None:
        """Send a message with the headers that belong to it."""
        headers: dict[str, str | None] = {
            "Content-Type": "application/json",
            "Accept": "application/json, text/event-stream",
            "MCP-Protocol-Version": self.revision,
        }
        if self.revision != LEGACY and isinstance(message, dict):
            headers |= {
                "Mcp-Method": message.get("method"),
                "Mcp-Name": message.get("params", {}).get("name"),
            }
        body = message if isinstance(message, bytes) else json.dumps(message).encode()
        sent = {name: value for name, value in (headers | dict(self.headers)).items() if value is not None}
        connection.request("POST", "/mcp", body, sent)

    def message(self, method: str, params: Json | None = None, **meta: Any) -> Json:
        if self.revision != LEGACY:
            meta |= {VERSION: self.revision, CAPABILITIES: {}}
        params = {**(params or {}), **({"_meta": meta} if meta else {})}
        return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}

    @contextlib.contextmanager
    def begin(self, message: Json | bytes) -> Iterator[http.client.HTTPConnection]:
        """Send a message on a new connection, which is closed at the end of the block."""
        with contextlib.closing(self.connect()) as connection:
            self.send(connection, message)
            yield connection

    def post(self, message: Json | bytes) -> Reply:
        with self.begin(message) as connection:
            return reply(connection)

    def request(self, method: str, params: Json | None = None) -> Reply:
        return self.post(self.message(method, params))

    def call(self, tool: str, /, **arguments: Any) -> Reply:
        return self.request("tools/call", {"name": tool, "arguments": arguments})

    def value(self, tool: str, /, **arguments: Any) -> Any:
        """The structured result of a call that succeeds."""
        result = self.call(tool, **arguments).result
        assert not result.get("isError"), result
        return result["structuredContent"]

    def failure(self, tool: str, /, **arguments: Any) -> str:
        """The text of a call that fails."""
        result = self.call(tool, **arguments).result
        assert result.get("isError"), result
        return str(result["content"][0]["text"])


def events(response: http.client.HTTPResponse) -> Iterator[Json]:
    """The messages of an event stream, as they arrive."""
    return (json.loads(line.removeprefix(b"data:")) for line in response if line.startswith(b"data:"))


def reply(connection: http.client.HTTPConnection) -> Reply:
    response = connection.getresponse()
    kind = response.headers.get_content_type()
    if kind == "text/event-stream":
        return Reply(response.status, response.headers, list(events(response)))
    body = response.read()
    return Reply(response.status, response.headers, [json.loads(body)] if kind == "application/json" else [])


def snakepit(*arguments: str) -> str:
    """Run the command line, and return its output."""
    command = [os.environ["SNAKEPIT_BIN"], *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
