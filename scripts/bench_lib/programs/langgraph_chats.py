"""The service of `postgres_chats` on LangGraph: a graph with one node, and its Postgres checkpointer.

It uses the cheapest documented options: one checkpoint per turn, custom stream events instead of message
objects, and a state that keeps only the messages that the model reads.
"""

from __future__ import annotations

import operator
from collections.abc import AsyncIterator
from typing import Annotated, Any, TypedDict

from langgraph.checkpoint.postgres.aio import AsyncPostgresSaver  # type: ignore[import-not-found]
from langgraph.config import get_stream_writer
from langgraph.graph import START, StateGraph
from psycopg.rows import dict_row  # type: ignore[import-not-found]
from psycopg_pool import AsyncConnectionPool  # type: ignore[import-not-found]

from bench_lib.programs.chats import message, model
from bench_lib.programs.postgres_app import CONNECTIONS
from bench_lib.programs.postgres_chats import ChatService

Messages = list[dict[str, str]]


def _keep_last(old: Messages, new: Messages) -> Messages:
    return [*old, *new][-20:]


class State(TypedDict):
    """The state of a chat."""

    messages: Annotated[Messages, _keep_last]
    turns: Annotated[int, operator.add]
    op: str


async def answer(state: State) -> dict[str, Any]:
    """Stream the answer, and add it."""
    write, reply = get_stream_writer(), ""
    async for token in model(state["messages"], state["op"]):
        reply += token
        write(token)
    return {"messages": [message("assistant", reply)], "turns": 1}


class LangGraphService(ChatService):
    """Each chat is a thread."""

    graph: Any

    async def _start(self, folder: str) -> None:
        options = {"host": folder, "user": "postgres", "autocommit": True, "row_factory": dict_row}
        self.pool = AsyncConnectionPool(kwargs=options, min_size=CONNECTIONS, open=False)
        await self.pool.open()
        saver = AsyncPostgresSaver(self.pool)
        await saver.setup()
        self.graph = StateGraph(State).add_node(answer).add_edge(START, "answer").compile(saver)

    def _tokens(self, op: str, session: str, text: str) -> AsyncIterator[str]:
        question = {"messages": [message("user", text)], "op": op}
        tokens: AsyncIterator[str] = self.graph.astream(
            question, _thread(session), stream_mode="custom", durability="exit"
        )
        return tokens

    async def _handle(self, handler: str, session: str, _text: str) -> object:
        if handler == "append":
            turn = {"messages": [message("user"), message("assistant")], "turns": 1}
            await self.graph.aupdate_state(_thread(session), turn, as_node="answer")
        if handler == "turns":
            return (await self.graph.aget_state(_thread(session))).values.get("turns", 0)
        return 0


def _thread(session: str) -> dict[str, Any]:
    return {"configurable": {"thread_id": session}}


app = LangGraphService()
