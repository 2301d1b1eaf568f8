"""Compare tool calls over gRPC, HTTP and MCP, and measure the pages of the console for much data.

Three nodes run on this machine. The clients use the first one. The last measurement needs Chromium.
"""

from __future__ import annotations

import argparse
import asyncio
import http.client
import json
import random
import shutil
import sys
import time
from statistics import median
from urllib.parse import urlsplit

from playwright.sync_api import sync_playwright
from snakepit import LocalCluster, Transaction, connect, tool

from bench_lib.singles import add_binary
from bench_lib.singles.shared_sessions import compare

SESSIONS = 100_000
EVENTS = 100_000
VARIABLES = 1_000
TASKS = 64
LOADS = 20
# Waits until a page shows a text.
SHOWS = """async (text) => {
    while (!document.body.textContent.includes(text)) await new Promise(requestAnimationFrame);
}"""


@tool("Return the text.")
def echo(text: str) -> str:
    """Do nothing, so that only the way of the call counts."""
    return text


@tool("Change a number.")
def step(session: Transaction) -> None:
    """Read two variables, and write one."""
    session["loss"] = session.get("loss", 1.0) * 0.9 + session["v1"]


def compare_calls(cluster: LocalCluster, web: http.client.HTTPConnection) -> None:
    """Call the same tool through the same node with each protocol."""
    params = {"name": "echo", "arguments": {"text": "x"}}
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}).encode()

    def over_mcp(_: int) -> None:
        web.request("POST", "/mcp", body, {"content-type": "application/json"})
        if json.load(web.getresponse())["result"]["isError"]:
            sys.exit("the call over MCP has failed")

    def over_http(_: int) -> None:
        web.request("POST", "/v1/call/echo", json.dumps({"text": "x"}).encode())
        if json.load(web.getresponse())["result"] != "x":
            sys.exit("the call over HTTP has failed")

    with connect(cluster.endpoints[:1]) as client:
        # Two sides at a time, so that each follows itself as often as the other.
        for name, other in {"call over HTTP": over_http, "call over MCP": over_mcp}.items():
            compare({"call over gRPC": lambda _: client.call("echo", text="x"), name: other})


async def fill(cluster: LocalCluster) -> str:
    """Create many sessions, and many events in one of them. Returns the id of a call in this one."""
    async with cluster.connect_async() as client:

        async def create(first: int) -> None:
            for number in range(first, SESSIONS, TASKS):
                await client.create_session(f"order-{number}")

        await asyncio.gather(*(create(first) for first in range(1, TASKS + 1)))
        session = await client.create_session("large")
        for turn in range(EVENTS // VARIABLES):
            async with session.transaction() as changes:
                for number in range(VARIABLES):
                    changes[f"v{number}"] = turn
        calls = [await client.call("step", session) for _ in range(500)]
        return calls[-1].call_id


def measure_page(web: http.client.HTTPConnection, path: str) -> None:
    """Print the median time and the size of a page."""
    times = []
    for _ in range(LOADS):
        began = time.perf_counter()
        web.request("GET", path)
        response = web.getresponse()
        size = len(response.read())
        times.append(time.perf_counter() - began)
        if response.status != http.client.OK:
            sys.exit(f"{path} has status {response.status}")
    sys.stdout.write(f"{path[:56]:56} {1_000 * median(times):8.1f} ms {size / 1_000:6.1f} KB\n")


def measure_changes(cluster: LocalCluster, paths: list[str]) -> None:
    """Print how long after the start of a write an open page shows the value."""
    with sync_playwright() as playwright, cluster.connect() as client:
        page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
        session = client.session("large")
        for path in paths:
            page.goto(cluster.mcp_urls[0].removesuffix("/mcp") + path)
            times = []
            for _ in range(LOADS):
                # The page asks at fixed intervals, and a change can come at any moment.
                time.sleep(random.random() / 2)  # noqa: S311
                began = time.perf_counter()
                session["loss"] = value = random.randrange(100_000, 1_000_000) + 0.5  # noqa: S311
                page.evaluate(SHOWS, str(value))
                times.append(1_000 * (time.perf_counter() - began))
            sys.stdout.write(f"change on {path:46} {median(times):8.1f} ms, at most {max(times):.1f} ms\n")


def main(parser: argparse.ArgumentParser) -> None:
    """Run all measurements."""
    add_binary(parser)
    parser.add_argument("--only-calls", action="store_true", help="leave out the console")
    options = parser.parse_args()
    with LocalCluster(3, binary=options.binary, adapter=__name__, workers=1) as cluster:
        web = http.client.HTTPConnection(urlsplit(cluster.mcp_urls[0]).netloc)
        compare_calls(cluster, web)
        web.close()
        if options.only_calls:
            return
        call_id = asyncio.run(fill(cluster))
        middle = SESSIONS + EVENTS // 2
        for path in [
            "/",
            "/?search=order-999",
            "/?search=*9999",
            "/session?id=large",
            f"/session?id=large&at={middle}",
            f"/session?id=large&at={middle}&compare={middle - VARIABLES}",
            "/variable?session=large&name=loss",
            f"/call?id={call_id}",
            "/log",
            "/log?principal=nobody",
        ]:
            measure_page(web, path)
        measure_changes(cluster, ["/session?id=large", "/variable?session=large&name=loss", "/log"])
