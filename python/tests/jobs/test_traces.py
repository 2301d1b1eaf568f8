"""An OpenTelemetry trace follows a request through its calls and jobs. These nodes add no spans."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager

import pytest
from opentelemetry import trace

from snakepit import CallOptions, Client, Session
from tests.jobs import traced_tools
from tests.jobs.nodes import Nodes, running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(1, traced_tools, 1, concurrency="thread", slots=3) as nodes:
        yield nodes


def within(trace_id: int) -> AbstractContextManager[trace.Span]:
    context = trace.SpanContext(trace_id, 2, False, trace.TraceFlags(1), trace.TraceState([("a", "b")]))
    return trace.use_span(trace.NonRecordingSpan(context))


@pytest.mark.parametrize("tool", ["span", "span_async"])
def test_a_tool_runs_in_the_trace_of_its_caller(nodes: Nodes, client: Client, tool: str) -> None:
    async def call_async() -> object:
        async with nodes.cluster.connect_async() as client:
            return (await client.call(tool)).value

    with within(1):
        assert client.call(tool).value == asyncio.run(call_async()) == "1 2 a=b"
        chosen = CallOptions(metadata={"traceparent": f"00-{7:032x}-{8:016x}-01"})
        assert client.call(tool, options=chosen).value == "7 8 "
    assert client.call(tool).value == "0 0 "


def test_jobs_and_calls_of_tools_continue_the_trace(nodes: Nodes, session: Session) -> None:
    with within(1):
        first = session.submit("first", endpoint=nodes.cluster.endpoints[0])
    assert first.result(WAIT_S) == "1 2 a=b"
    session.job("second").result(WAIT_S)
    assert session.job("third").result(WAIT_S) == "1 3 a=b"


def test_a_submit_under_another_trace_is_the_same_submit(client: Client, session: Session) -> None:
    once = CallOptions(idempotency_key="k")
    for trace_id in (1, 5):
        with within(trace_id):
            assert session.submit("span", job_name="once").result(WAIT_S) == "1 2 a=b"
            assert client.call("span", session, options=once).value == "1 2 a=b"
            client.call("second", session)
    assert session.job("third").result(WAIT_S) == "1 2 a=b"
