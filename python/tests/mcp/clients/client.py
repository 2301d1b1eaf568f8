"""usage: client.py KIND URL

Connects with a Python client of MCP, and prints the revision that it speaks. Then it makes a call for each
line of standard input, and prints the result with the messages of its progress. All lines are JSON.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import json
import sys
from collections.abc import AsyncIterator
from typing import Any


@contextlib.asynccontextmanager
async def connect(kind: str, url: str) -> AsyncIterator[tuple[Any, str]]:
    """The object that calls tools, and its revision."""
    client: Any
    if kind.startswith("fastmcp"):
        import fastmcp

        if kind == "fastmcp-tasks":
            # The import turns tasks on.
            importlib.import_module("fastmcp_tasks")
        async with fastmcp.Client(url) as client:
            yield client, client.session.protocol_version
    elif kind == "mcp-1":
        from mcp import ClientSession
        from mcp.client.streamable_http import streamable_http_client

        async with streamable_http_client(url) as streams, ClientSession(streams[0], streams[1]) as client:
            yield client, (await client.initialize()).protocolVersion
    else:
        import mcp

        async with mcp.Client(url, mode="legacy" if kind == "mcp-2-legacy" else "auto") as client:
            yield client, client.protocol_version


async def main(kind: str, url: str) -> None:
    messages: list[str | None] = []

    async def report(progress: float, total: float | None, message: str | None) -> None:
        messages.append(message)

    async with connect(kind, url) as (client, revision):
        await client.list_tools()
        print(json.dumps(revision), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            messages.clear()
            if kind.startswith("fastmcp"):
                result = await client.call_tool_mcp(**json.loads(line), progress_handler=report)
            else:
                result = await client.call_tool(**json.loads(line), progress_callback=report)
            print(
                json.dumps({**result.model_dump(mode="json", by_alias=True), "progress": messages}),
                flush=True,
            )


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
