"""The driver for the HTTP services: ``python -m bench_lib.programs.http_workloads WORKLOAD URL…``.

WORKLOAD is `steps`, `chats`, `restate-chats`, `jobs`, or `web` for chats through the HTTP API of Snakepit.
Connections stay open.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any

import aiohttp  # type: ignore[import-not-found]

from bench_lib.programs import chats, driver, jobs, steps


class Steps:
    """Both systems have the same paths."""

    def __init__(self, client: Any, urls: list[str]) -> None:
        self.client, self.urls = client, itertools.cycle(urls)

    async def create(self, session: str) -> None:
        """Create a session."""
        await self._post(session, "create", "")

    async def step(self, _op: str, session: str, text: str, /) -> object:
        """Call the handler."""
        return await self._post(session, "step", text)

    async def count(self, session: str) -> int:
        """Read the count."""
        return await self._post(session, "count", "")

    async def _post(self, session: str, handler: str, text: str) -> int:
        async with self.client.post(f"{next(self.urls)}/Steps/{session}/{handler}", json=text) as response:
            return int(await response.read())


class Chats(chats.Chats):
    """Calls the service in `postgres_chats`, or one with the same paths."""

    def __init__(self, client: Any, urls: list[str], op: str) -> None:
        super().__init__(op)
        self.client, self.urls, self.next_urls = client, urls, itertools.cycle(urls)

    async def create(self, session: str) -> None:
        """Create an empty session."""
        await self._post(session, "create")

    async def append(self, session: str) -> None:
        """Add the messages of a turn."""
        await self._post(session, "append", self.op)

    async def count(self, session: str) -> int:
        """Read the number of turns, or the count."""
        return int(await self._post(session, "turns" if self.appends else "count", self.op))

    async def call(self, session: str, text: str) -> object:
        """Call the handler."""
        return await self._post(session, "step" if self.op == "atomic" else self.op, text)

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Read server-sent events."""
        async with self.client.post(self._url(session, self.op), json=text) as response:
            async for line in response.content:
                if line.startswith(b"data: "):
                    yield json.loads(line[6:])

    def _url(self, session: str, handler: str) -> str:
        # The turns of a chat go to one process, which keeps their order.
        url = self.urls[hash(session) % len(self.urls)] if self.appends else next(self.next_urls)
        return f"{url}/Steps/{session}/{handler}"

    async def _post(self, session: str, handler: str, text: str = "") -> Any:
        async with self.client.post(self._url(session, handler), json=text) as response:
            return json.loads(await response.read())


class RestateChats(Chats):
    """Calls the handlers in `restate_app`."""

    async def add_history(self, session: str) -> None:
        """Write the history at once, because it is a single value."""
        await self._post(session, "fill")

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Yield the whole answer, because a handler can't stream."""
        yield await self._post(session, self.op, text)

    def _url(self, session: str, handler: str) -> str:
        if handler in chats.STEP_OPS:
            return f"{next(self.next_urls)}/Jobs/{handler}"
        return super()._url(session, handler)


class WebChats(chats.Chats):
    """Calls the tools in `chat_tools` through a node's HTTP API."""

    def __init__(self, client: Any, url: str, op: str) -> None:
        super().__init__(op)
        self.client, self.url = client, f"{url}/v1"

    async def create(self, session: str) -> None:
        """Create an empty session."""
        async with self.client.put(f"{self.url}/session?session={session}") as response:
            await response.read()

    async def append(self, session: str) -> None:
        """Add the messages of a turn."""
        await self._extend(session, [chats.message("user"), chats.message("assistant")])

    async def count(self, session: str) -> int:
        """Read the number of turns."""
        return await self._extend(session, []) // self.turn_messages

    async def tokens(self, session: str, text: str) -> AsyncIterator[str]:
        """Read server-sent events. Only tokens are strings."""
        url = f"{self.url}/stream/answer?session={session}"
        async with self.client.post(url, json={"text": text, "op": self.op}) as response:
            async for line in response.content:
                if line.startswith(b'data: "'):
                    yield json.loads(line[6:])

    async def _extend(self, session: str, messages: list[dict[str, str]]) -> int:
        body = {"changes": [{"name": "chat", "append": messages}]}
        async with self.client.post(f"{self.url}/commit?session={session}", json=body) as response:
            return int((await response.json())["changed"]["chat"]["length"])


class OneWayCalls:
    """Restate's jobs. Successive requests go to successive nodes."""

    def __init__(self, client: Any, urls: list[str]) -> None:
        self.client, self.urls = client, itertools.cycle(urls)

    async def submit(self, number: int) -> str:
        """Send a call, and return the id of its invocation."""
        async with self.client.post(f"{next(self.urls)}/Jobs/quick/send", json=number) as response:
            return str((await response.json())["invocationId"])

    async def result(self, invocation: str) -> Sequence[float]:
        """Wait for its result."""
        async with self.client.get(f"{next(self.urls)}/restate/invocation/{invocation}/attach") as response:
            return list(await response.json())


async def main(workload: str, urls: list[str]) -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    options = {"connector": aiohttp.TCPConnector(limit=0), "cookie_jar": aiohttp.DummyCookieJar()}
    if workload == "jobs":
        options["timeout"] = aiohttp.ClientTimeout(total=jobs.RESULT_S)
    async with aiohttp.ClientSession(raise_for_status=True, **options) as client:
        if workload == "jobs":
            await driver.serve_async(partial(jobs.run, OneWayCalls(client, urls)), out)
        elif workload == "chats":
            await chats.Runner(partial(Chats, client, urls)).serve(out)
        elif workload == "restate-chats":
            await chats.Runner(partial(RestateChats, client, urls)).serve(out)
        elif workload == "web":
            await chats.Runner(partial(WebChats, client, urls[0])).serve(out)
        else:
            service = Steps(client, urls)
            await steps.Runner(lambda _: service).serve(out)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2:]))
