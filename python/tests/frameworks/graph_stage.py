"""LangGraph turns in the in-memory client."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from snakepit import (
    AsyncTransaction,
    Session,
    durable,
    testing,
    until_stopped,
)
from snakepit.integrations.langgraph import (
    SnakepitSaver,
    astream_turn,
    turn_input,
)
from tests.frameworks.adapter_langgraph import config_of, react
from tests.frameworks.provider import Refuse

BUSY = Refuse(429, {"Retry-After": "20"})
BUSY_FOR_LONG = Refuse(429, {"Retry-After": "400"})
sync_and_async = pytest.mark.parametrize("tool", ["invoke", "turn"])


@contextlib.contextmanager
def serving(graph, *more, **options):
    """A session of the in-memory client, whose tools `turn` and `invoke` run the graph."""

    @durable(name="turn", serial=True, **options)
    async def turn(
        session: AsyncTransaction, content: Any, interrupt_id: str | None = None
    ) -> AsyncIterator[str]:
        async for token in astream_turn(graph, config_of(session), content, interrupt_id=interrupt_id):
            yield token

    @durable(name="invoke", serial=True, retries=options.get("retries", 0))
    def invoke(session: Session, content: Any, interrupt_id: str | None = None) -> str:
        config = config_of(session)
        graph_input = turn_input(graph, config, content, interrupt_id=interrupt_id)
        state = until_stopped(lambda: graph.invoke(graph_input, config, durability="sync"))
        return state["messages"][-1].text if state else "stopped"

    @durable(name="pending")
    def pending(session: Session) -> dict:
        return {it.value["to"]: it.id for it in graph.get_state(config_of(session)).interrupts}

    with testing.connect([turn, invoke, pending, *more]) as client:
        yield client, client.create_session("chat")


def sync_react(model, tools, **node_options):
    def ask(state):
        return {"messages": [model.invoke(state["messages"])]}

    return react(ask, tools, **node_options).compile(SnakepitSaver())
