"""A service on Postgres, as an ASGI application. BENCH_POSTGRES is the folder of the socket of the database.

It uses no framework, because a framework would only add time.
"""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable
from typing import Any

import asyncpg  # type: ignore[import-not-found]

CONNECTIONS = 8
Message = dict[str, Any]
Send = Callable[[Message], Awaitable[None]]


class Service:
    """Handles POST /Steps/SESSION/HANDLER. asyncpg prepares each statement once for each connection."""

    pool: Any

    async def __call__(
        self,
        scope: Message,
        receive: Callable[[], Awaitable[Message]],
        send: Send,
    ) -> None:
        """Handle a request, or the start and the end of the process."""
        if scope["type"] == "lifespan":
            await receive()
            await self._start(os.environ["BENCH_POSTGRES"])
            await send({"type": "lifespan.startup.complete"})
            await receive()
            await self._stop()
            await send({"type": "lifespan.shutdown.complete"})
            return
        body, has_more = b"", True
        while has_more:
            message = await receive()
            body, has_more = body + message.get("body", b""), message.get("more_body", False)
        _, _, session, handler = scope["path"].split("/")
        await self._respond(handler, session, json.loads(body), send)

    async def _start(self, folder: str) -> None:
        sizes = {"min_size": CONNECTIONS, "max_size": CONNECTIONS}
        self.pool = await asyncpg.create_pool(host=folder, user="postgres", reset=_keep, **sizes)

    async def _stop(self) -> None:
        await self.pool.close()

    async def _respond(self, handler: str, session: str, text: str, send: Send) -> None:
        answer = json.dumps(await self._handle(handler, session, text)).encode()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(answer))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": answer})

    async def _handle(self, handler: str, session: str, text: str) -> object:
        if handler == "step":
            return await self._step(session, text)
        if handler == "create":
            await self.pool.execute("insert into sessions (id) values ($1)", session)
        return int(await self.pool.fetchval("select count from sessions where id = $1", session))

    async def _step(self, session: str, text: str) -> int:
        async with self.pool.acquire() as database, database.transaction():
            row = await database.fetchrow(
                "select count, last from sessions where id = $1 for update", session
            )
            count: int = row["count"] + 1
            # One statement for both writes saves a round trip while the row is locked.
            await database.execute(
                "with changed as (update sessions set count = $2, last = $3 where id = $1)"
                " insert into audit (session, count, last) values ($1, $2, $3)",
                *(session, count, text),
            )
        return count


async def _keep(_connection: object) -> None:
    """Do nothing. By default, the pool spends a round trip after each use to reset a connection."""
