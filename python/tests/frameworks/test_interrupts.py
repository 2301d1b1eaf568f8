"""A job that answers an interrupt of LangGraph answers no other one when it is retried."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from typing import Any

import pytest
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

from snakepit import current_job, durable, errors, testing
from snakepit.integrations.langgraph import SnakepitSaver, astream_turn, turn_input
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def saver() -> Iterator[SnakepitSaver]:
    with local_cluster() as cluster, SnakepitSaver(cluster.endpoints) as saver:
        yield saver


@pytest.mark.parametrize(
    "fault", ["before the graph", "before the answer", "after the answer", "after the graph"]
)
@pytest.mark.parametrize(
    "shape", ["two nodes", "one node", "two nodes in a subgraph", "one node in a subgraph"]
)
@pytest.mark.parametrize("tool", ["invoke", "stream"])
def test_a_retry_answers_only_its_own_interrupt(
    saver: SnakepitSaver, tool: str, shape: str, fault: str
) -> None:
    answers: dict[str, str] = {}

    def reach(point: str) -> None:
        job = current_job(None)
        if point == fault and job is not None and job.attempt == 1:
            raise ConnectionError

    def meeting(state: MessagesState) -> None:
        reach("before the answer")
        answers["meeting"] = interrupt("meeting")
        reach("after the answer")

    def mail(state: MessagesState) -> None:
        answers["mail"] = interrupt("mail")

    def both(state: MessagesState) -> None:
        meeting(state)
        mail(state)

    nodes: list[Any] = [both] if shape.startswith("one") else [meeting, mail]
    builder = StateGraph(MessagesState).add_sequence(nodes).add_edge(START, nodes[0].__name__)
    if shape.endswith("subgraph"):
        builder = StateGraph(MessagesState).add_node("inner", builder.compile()).add_edge(START, "inner")
    graph = builder.compile(saver)
    config: Any = {"configurable": {"thread_id": uuid.uuid4().hex}}

    @durable(retries=1, retry_delay_s=0)
    def invoke(pending: str, answer: str) -> None:
        command = turn_input(graph, config, answer, interrupt_id=pending)
        reach("before the graph")
        graph.invoke(command, config, durability="sync")
        reach("after the graph")

    @durable(retries=1, retry_delay_s=0)
    async def stream(pending: str, answer: str) -> None:
        reach("before the graph")
        async for _ in astream_turn(graph, config, answer, interrupt_id=pending):
            pass
        reach("after the graph")

    graph.invoke(turn_input(graph, config, "Hi"), config)
    with testing.connect([invoke, stream]) as client:
        [first] = graph.get_state(config).interrupts
        client.call(tool, pending=first.id, answer="yes")
        assert answers == {"meeting": "yes"}
        [second] = graph.get_state(config).interrupts
        client.call(tool, pending=second.id, answer="no")
        assert answers == {"meeting": "yes", "mail": "no"}
        with pytest.raises(errors.ToolError, match="no longer pending"):
            client.call(tool, pending=first.id, answer="late")
