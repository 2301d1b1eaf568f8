"""A short wait costs no replay, unless something else needs the workflow's slot."""

import uuid

import pytest

from tests.jobs.nodes import POOL, running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import paced_tools

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes():
    with running(1, paced_tools, 1) as nodes:
        yield nodes


@pytest.fixture
def session(nodes):
    return nodes.client.create_session(uuid.uuid4().hex)


@pytest.fixture
def staying(session):
    job = session.submit("stays")
    wait_until(lambda: "began" in session)
    return job


@pytest.mark.parametrize("tool", ["paced", "paced_async", "backs_off"])
def test_one_attempt_is_enough(session, tool):
    assert session.submit(tool).result(timeout_s=WAIT_S) == 1


def test_a_long_sleep_frees_the_slot(session):
    job = session.submit("paced", seconds=50)
    wait_until(lambda: "waits for a timer" in job.status().reason)
    job.cancel()


def test_sleeps_do_not_use_up_the_timeout(session):
    assert session.submit("paced", seconds=0.9, rounds=2, timeout_s=30).result(timeout_s=WAIT_S) > 1


def test_a_tool_with_a_rate_suspends(session):
    assert session.submit("limited").result(timeout_s=WAIT_S) > 1


@pytest.mark.parametrize("way", ["call", "submit"])
def test_other_work_gets_the_only_slot(nodes, staying, way):
    getattr(nodes.client, way)("ping")
    assert staying.result(timeout_s=WAIT_S) > 1


def test_a_pause_of_jobs_takes_effect_at_the_next_wait(nodes, staying):
    nodes.client.pause_jobs()
    try:
        wait_until(lambda: staying.status().state != "running")
    finally:
        nodes.client.resume_jobs()
    assert staying.result(timeout_s=WAIT_S) > 1


def test_a_stop_interrupts_the_wait(staying):
    staying.stop()
    wait_until(lambda: staying.status().state == "cancelled")


def test_a_worker_that_is_replaced_does_not_wait(nodes, staying):
    nodes.command("pool", "set", POOL, "env.VERSION=2")
    assert staying.result(timeout_s=WAIT_S) > 1
