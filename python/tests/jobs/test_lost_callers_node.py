"""Calls without a key whose node dies while they wait."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from snakepit import Client, Session, connect, errors
from snakepit._client._ops import tools as ops
from tests.jobs import tools
from tests.jobs.nodes import Nodes, running
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.transport.relay import Relay

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(3, tools, 1, concurrency="thread", slots=4) as nodes:
        yield nodes


def test_a_durable_call_outlives_its_node_and_a_plain_one_is_not_repeated(
    nodes: Nodes, session: Session, outside: Outside
) -> None:
    nodes.run_jobs_only_on(2)
    endpoints = nodes.cluster.endpoints
    with (
        connect(endpoints, timeout_s=WAIT_S) as first,
        connect(endpoints, timeout_s=WAIT_S) as second,
        ThreadPoolExecutor(2) as threads,
    ):
        durable = threads.submit(first.call, "turn", session.id, text="job", outside=outside.path)
        plain = threads.submit(second.call, "hold", outside=outside.path, text="plain")
        try:
            wait_until(lambda: len(outside.visits()) == 2)
            nodes.cluster.kill(1)
            error = plain.exception(WAIT_S)
        finally:
            outside.open()
        durable.result(WAIT_S)
    nodes.start(1)
    assert isinstance(error, errors.SnakepitError)
    assert error.maybe_done
    assert sorted(outside.texts()) == ["job", "plain"]
    assert (session["turns"], len(list(session.jobs()))) == (["job"], 1)


def test_a_first_durable_call_finds_its_job_through_a_load_balancer(
    nodes: Nodes, session: Session, outside: Outside
) -> None:
    nodes.run_jobs_only_on(2)
    with (
        contextlib.closing(Relay(nodes.cluster.endpoints[0])) as balancer,
        connect([balancer.address], timeout_s=WAIT_S) as client,
        ThreadPoolExecutor(1) as threads,
    ):
        call = threads.submit(client.call, "turn", session.id, text="job", outside=outside.path)
        try:
            wait_until(outside.visits)
            balancer.point_at(nodes.cluster.endpoints[2])
            nodes.cluster.kill(1)
        finally:
            outside.open()
        call.result(WAIT_S)
    nodes.start(1)
    assert (outside.texts(), len(list(session.jobs()))) == (["job"], 1)


@pytest.mark.parametrize("tool", ["turn", "note"])
def test_resuming_a_call_without_a_job_starts_nothing(
    tool: str, client: Client, session: Session, outside: Outside
) -> None:
    """Its first attempt may have run as a plain call, before the tool became durable."""
    call = ops.call(tool, {"outside": outside.path, "text": "again"}, session.id)
    with pytest.raises(errors.NotFound):
        client._sender.send(replace(call, method=ops.resuming(call.method)))
    assert (outside.texts(), list(session.jobs())) == ([], [])
