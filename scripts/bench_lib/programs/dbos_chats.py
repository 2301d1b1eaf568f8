"""The service of `postgres_chats` on DBOS: each turn is a workflow that writes to a durable stream.

BENCH_DBOS_TOKENS is the number of tokens in one write. Workflows start at once, because a queue would add
its polling interval. So as in `postgres_chats`, a lock in the process orders the turns of a chat.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterable, AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pydantic_ai as ai
from dbos import DBOS  # type: ignore[import-not-found]
from pydantic_ai.durable_exec.dbos import DBOSDurability

from bench_lib.programs import agent, orders
from bench_lib.programs.chats import HISTORIES, chain, digest, message, model
from bench_lib.programs.postgres_chats import APPEND, ChatService

TOKENS_PER_WRITE = int(os.environ["BENCH_DBOS_TOKENS"])
STREAM = "tokens"
# For sync workflows. With more threads than DBOS's 20 connections, some would wait seconds for one.
THREADS = ThreadPoolExecutor(16)
# A step can run twice.
ONCE = " on conflict do nothing"
INSERT = (
    "insert into messages select $1, $2::int + n, '', text from unnest($3::text[]) with ordinality t(text, n)"
)


class DbosService(ChatService):
    """The text of the requests `append` and `turns` is the operation."""

    async def _start(self, folder: str) -> None:
        await super()._start(folder)
        url = f"postgresql://postgres@/postgres?host={folder}"
        # Each process needs its own id, or it would recover the running workflows of the other one.
        own = {"executor_id": str(os.getpid()), "log_level": "WARNING", "enable_otlp": False}
        DBOS(config={"name": "chat", "system_database_url": url, **own})
        DBOS.launch()

    async def _stop(self) -> None:
        DBOS.destroy()
        await super()._stop()

    async def _tokens(self, op: str, session: str, text: str) -> AsyncIterator[str]:
        workflow = agent_turn if op == "agent" else chat_turn
        handle = await DBOS.start_workflow_async(workflow, op, session, text)
        async for tokens in DBOS.read_stream_async(handle.workflow_id, STREAM):
            yield "".join(tokens)

    async def _handle(self, handler: str, session: str, text: str) -> object:
        if workflow := {"workflow": workflow_steps, "model": model_steps}.get(handler):
            return await asyncio.wrap_future(THREADS.submit(workflow, text))
        if text != "agent":
            return await super()._handle(handler, session, text)
        length, _ = await self.last(session, 1)
        if handler == "append":
            await store_messages(session, length, agent.sample_turn())
        return length // 4


app = DbosService()


@DBOS.step()  # type: ignore[untyped-decorator]
def work(text: str) -> str:
    """Return a short text."""
    return digest(text)


@DBOS.workflow()  # type: ignore[untyped-decorator]
def workflow_steps(text: str) -> str:
    """Run ten steps. An async workflow would switch threads for each database access."""
    return chain(work, text)


advance = DBOS.step()(orders.advance)


@DBOS.workflow()  # type: ignore[untyped-decorator]
def model_steps(text: str) -> str:
    """Pass a model through ten steps."""
    order: orders.Order = chain(advance, orders.create(text))
    return order.id


async def write_tokens(tokens: AsyncIterable[str]) -> str:
    """Write tokens to the stream of the current workflow, and return their text."""
    text, batch = "", []
    async for token in tokens:
        text += token
        batch.append(token)
        if len(batch) == TOKENS_PER_WRITE:
            await DBOS.write_stream_async(STREAM, batch)
            batch = []
    if batch:
        await DBOS.write_stream_async(STREAM, batch)
    return text


@DBOS.step()  # type: ignore[untyped-decorator]
async def answer(op: str, session: str, text: str) -> tuple[int, str]:
    """Read the history and stream the answer. Return the length of the chat, and the answer."""
    length, history = await app.last(session, 20)
    return length, await write_tokens(model([*history, message("user", text)], op))


@DBOS.step()  # type: ignore[untyped-decorator]
async def store_turn(session: str, length: int, text: str, reply: str) -> None:
    """Add a question and its answer."""
    await app.pool.execute(APPEND + ONCE, session, length, text, reply)


@DBOS.workflow()  # type: ignore[untyped-decorator]
async def chat_turn(op: str, session: str, text: str) -> None:
    """Run a turn. Its stream ends when its messages are stored."""
    length, reply = await answer(op, session, text)
    await store_turn(session, length, text, reply)
    await DBOS.close_stream_async(STREAM)


async def stream_text(_context: object, events: AsyncIterable[ai.AgentStreamEvent]) -> None:
    """Write the text of a model's response to the stream."""
    await write_tokens(agent.tokens(events))


AGENT = agent.create(DBOS.step()(agent.weather), DBOSDurability(event_stream_handler=stream_text))


@DBOS.step()  # type: ignore[untyped-decorator]
async def load_messages(session: str) -> tuple[int, list[Any]]:
    """Return the length of an agent's chat, and its last messages."""
    length, rows = await app.last(session, HISTORIES["agent"])
    return length, [json.loads(row["content"]) for row in rows]


@DBOS.step()  # type: ignore[untyped-decorator]
async def store_messages(session: str, length: int, messages: list[Any]) -> None:
    """Add an agent's messages."""
    await app.pool.execute(INSERT + ONCE, session, length, [json.dumps(one) for one in messages])


@DBOS.workflow()  # type: ignore[untyped-decorator]
async def agent_turn(_op: str, session: str, text: str) -> None:
    """Run a turn of the agent. Each model request and each tool call is a step."""
    length, stored = await load_messages(session)
    result = await AGENT.run(text, message_history=agent.load(stored))
    await store_messages(session, length, agent.dump(result.new_messages()))
    await DBOS.close_stream_async(STREAM)
