"""Jobs that must wait. They neither fail of it, nor fill the log."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from snakepit import CallOptions, Client, Job, Session, connect
from tests.jobs import waiting_tools
from tests.jobs.nodes import Nodes, running, state_at_end
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, growing_limits, wait_until

pytestmark = needs_nodes
PATIENT = CallOptions(timeout_s=FOREVER_S)


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(3, waiting_tools, 1) as nodes:
        yield nodes


def returns(client: Client, job: Job) -> int:
    events = client.log(events=["JobPostponed"])
    return sum(event.fields["name"] == job.name for event in events)


def test_idle_nodes_get_the_jobs(nodes: Nodes, client: Client, outside: Outside) -> None:
    with ThreadPoolExecutor() as threads:
        # After a result, a busy node still claims jobs, and must give them back.
        client.call("echo")
        threads.submit(client.call, "hold", options=PATIENT, outside=outside.path, text="call")
        try:
            wait_until(outside.visits)
            jobs = [client.submit("echo", text=str(number)) for number in range(6)]
            assert [job.result(WAIT_S) for job in jobs] == list("012345")
        finally:
            outside.open()


def test_steady_calls_do_not_starve_a_job(nodes: Nodes, client: Client, outside: Outside) -> None:
    """The other nodes are paused, so it does not help that they may look idle."""
    nodes.run_jobs_only_on(1)

    def keep_calling() -> None:
        while not Path(outside.path, "open").exists():
            first.call("echo", options=PATIENT)

    with connect(nodes.cluster.endpoints[0]) as first, ThreadPoolExecutor() as threads:
        callers = [threads.submit(keep_calling) for _ in range(4)]
        try:
            assert client.submit("echo", text="job").result(WAIT_S) == "job"
        finally:
            outside.open()
        for caller in callers:
            caller.result()


def test_a_tiny_time_limit_does_not_loop(client: Client, outside: Outside) -> None:
    job = client.submit("hold", outside=outside.path, text="tiny", timeout_s=0.001)
    assert state_at_end(job) == "failed"
    assert "raise timeout_s" in job.status().reason
    assert returns(client, job) <= 2


def test_waiting_for_the_thread_of_a_worker_does_not_count(
    nodes: Nodes, client: Client, outside: Outside
) -> None:
    """This worker has free slots, but only one thread for sync tools."""
    nodes.run_jobs_only_on(1)
    nodes.put_pool("loop", waiting_tools, 1, concurrency="asyncio", slots=4)
    # On a busy machine, even a quick tool can reach a short limit.
    for limit_s in growing_limits(0.5):
        world = outside.beside(str(limit_s))
        client.submit("hold", pool="loop", outside=world.path, text="first")
        try:
            wait_until(world.visits)
            job = client.submit("echo", pool="loop", timeout_s=limit_s)
            time.sleep(2 * limit_s)
        finally:
            world.open()
        if state_at_end(job) == "succeeded":
            break


def test_jobs_leave_a_worker_whose_only_thread_is_busy(
    nodes: Nodes, client: Client, outside: Outside
) -> None:
    nodes.put_pool("loop", waiting_tools, 1, concurrency="asyncio", slots=4)
    client.submit("hold", pool="loop", outside=outside.path, text="first")
    try:
        wait_until(outside.visits)
        for text in "012345":
            assert client.submit("echo", pool="loop", text=text).result(WAIT_S) == text
    finally:
        outside.open()


def test_large_values_are_read_like_small_ones(client: Client) -> None:
    """Only small events are read without another thread."""
    for text in ("x", "x" * 100_000):
        assert client.submit("echo", text=text).result(WAIT_S) == text


def test_requests_of_a_job_outlast_an_outage(
    nodes: Nodes, client: Client, session: Session, outside: Outside
) -> None:
    nodes.run_jobs_only_on(1)
    nodes.put_pool("more", waiting_tools, 2, slots_for_calls=0)
    jobs = [session.submit(tool, pool="more", outside=outside.path) for tool in ("write", "write_async")]
    wait_until(lambda: len(outside.texts("held")) == 2)
    with nodes.frozen(2), nodes.frozen(3):
        outside.open()
        wait_until(lambda: len(outside.texts("writes")) == 2)
        time.sleep(2 * waiting_tools.REQUEST_TIMEOUT_S)
    assert [(job.result(WAIT_S), job.status().attempt) for job in jobs] == [(None, 1)] * 2
    assert session["n"] == 2
