"""The service of `postgres_app`, with chats.

It holds no connection while the model answers. A lock in the process orders the turns of a chat, and the
primary key refuses a turn whose history is outdated.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import AsyncIterator

from bench_lib.programs.chats import TOKEN_S, message, model
from bench_lib.programs.postgres_app import Send, Service

LAST = "select number, role, content from messages where chat = $1 order by number desc limit $2"
APPEND = "insert into messages values ($1, $2::int + 1, 'user', $3), ($1, $2::int + 2, 'assistant', $4)"


class ChatService(Service):
    """The handlers have the names of the operations."""

    def __init__(self) -> None:
        self.locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def _respond(self, handler: str, session: str, text: str, send: Send) -> None:
        if handler not in TOKEN_S:
            await super()._respond(handler, session, text, send)
            return
        async with self.locks[session]:
            headers = [(b"content-type", b"text/event-stream")]
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            async for token in self._tokens(handler, session, text):
                event = f"data: {json.dumps(token)}\n\n".encode()
                await send({"type": "http.response.body", "body": event, "more_body": True})
        await send({"type": "http.response.body", "body": b""})

    async def _tokens(self, op: str, session: str, text: str) -> AsyncIterator[str]:
        """Run a streamed turn. It ends when its messages are stored."""
        (length, history), reply = await self.last(session, 20), ""
        async for token in model([*history, message("user", text)], op):
            reply += token
            yield token
        await self.pool.execute(APPEND, session, length, text, reply)

    async def _handle(self, handler: str, session: str, text: str) -> object:
        if handler == "plain":
            return await self._plain(session, text)
        if handler not in ("append", "turns"):
            return await super()._handle(handler, session, text)
        length, _ = await self.last(session, 1)
        if handler == "append":
            await self.pool.execute(APPEND, session, length, *(message("")["content"] for _ in range(2)))
        return length // 2

    async def last(self, session: str, count: int) -> tuple[int, list[dict[str, str]]]:
        """Return the length of a chat, and its last messages."""
        rows = await self.pool.fetch(LAST, session, count)
        return rows[0][0] if rows else 0, [{"role": row[1], "content": row[2]} for row in reversed(rows)]

    async def _plain(self, session: str, text: str) -> int:
        """Like a plain tool, commit each statement by itself."""
        async with self.pool.acquire() as database:
            count: int = await database.fetchval("select count from sessions where id = $1", session) + 1
            await database.fetchval("select last from sessions where id = $1", session)
            await database.execute("update sessions set count = $2 where id = $1", session, count)
            await database.execute("update sessions set last = $2 where id = $1", session, text)
        return count


app = ChatService()
