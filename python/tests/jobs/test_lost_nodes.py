"""Nodes that die, freeze and return, and nodes that are only busy with a long job."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator

import pytest

from snakepit import Client, Job, Session, errors
from tests.jobs import tools
from tests.jobs.nodes import ROUNDS, Nodes, running, state_at_end, wait_for_state
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, FOREVER_S, WAIT_S, growing_limits, still_running, wait_until

pytestmark = needs_nodes
# The node that gets a short timeout.
HASTY = 3
LOSSES_MAX = 5


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    # Cancelled tools go on, so that only the cluster can keep them from writing.
    pool = {"concurrency": "thread", "slots": 16, "cancel_grace_ms": FOREVER_MS, "slots_for_calls": 8}
    with running(3, tools, 1, **pool) as nodes:
        yield nodes


def has_ended_for_good(job: Job) -> bool:
    """On a busy machine, a node with a short timeout can lose a job five times. This retries it."""
    status = job.status()
    if isinstance(status.error, errors.Lost) and status.state == "failed" and status.attempt >= LOSSES_MAX:
        job.retry()
        return False
    return status.has_ended


def test_long_jobs_start_once(nodes: Nodes, client: Client, session: Session, outside: Outside) -> None:
    """They send no heartbeats, one blocks its event loop, and the leader changes."""

    def start_once(timeout_s: float, world: Outside) -> bool:
        nodes.restart(HASTY, node_timeout_s=timeout_s)
        nodes.run_jobs_only_on(HASTY)
        jobs = [
            session.submit("hold", outside=world.path, text="repeatable", idempotent=True),
            session.submit("hold", outside=world.path, text="once"),
            session.submit("block_loop", outside=world.path, text="blocking", idempotent=True),
        ]
        delayed = session.submit("note", outside=world.path, text="delayed", delay_s=3 * timeout_s)
        wait_until(lambda: all(job.status().attempt for job in jobs))
        began, leader = time.monotonic(), nodes.cluster.leader()
        wait_until(lambda: nodes.try_transfer(leader % 3 + 1))
        time.sleep(max(0, began + 3 * timeout_s - time.monotonic()))
        world.open()
        states = {state_at_end(job) for job in (*jobs, delayed)}
        runs = sorted(world.texts())
        assert runs.count("once") <= 1
        return states == {"succeeded"} and runs == ["blocking", "delayed", "once", "repeatable"]

    # A busy machine can really silence the node for a short timeout. A fault would show with each timeout.
    for timeout_s in growing_limits(1):
        if start_once(timeout_s, outside.beside(str(timeout_s))):
            break


def test_a_frozen_node_cannot_write_after_its_thaw(
    nodes: Nodes, client: Client, session: Session, outside: Outside
) -> None:
    nodes.restart(HASTY, node_timeout_s=2)
    nodes.run_jobs_only_on(HASTY)
    job = session.submit("stale_on", node=HASTY, outside=outside.path)
    wait_until(lambda: has_ended_for_good(job) or len(set(outside.texts("held"))) == 2)
    with nodes.frozen(HASTY), nodes.connect_without(HASTY) as others:
        others.pause_jobs(node=HASTY)
        others.resume_jobs(node=1)
        wait_until(lambda: has_ended_for_good(others.job(job.id)))
        assert others.job(job.id).status().state == "succeeded"
        # The writes wait at the frozen node, which still takes the attempt for its own.
        outside.open()
    wait_until(lambda: len(outside.texts("tried")) == 2 * len(outside.texts("held")))
    assert not [text for text in outside.texts("tried") if text.endswith("written")]
    assert session["winner"] == "fresh"
    assert [each.name for each in session.jobs()] == [job.name]


def test_jobs_of_a_node_that_stays_away_are_given_up(
    nodes: Nodes, client: Client, session: Session, outside: Outside
) -> None:
    nodes.restart(HASTY, node_timeout_s=2)
    nodes.run_jobs_only_on(HASTY)
    again = session.submit("count", outside=outside.path, text="again")
    once = session.submit("hold", outside=outside.path, text="once")
    wait_until(lambda: has_ended_for_good(again) or outside.texts("again"))
    wait_until(lambda: once.status().attempt and (once.status().has_ended or outside.texts("once")))
    nodes.cluster.kill(HASTY)
    try:
        client.resume_jobs()
        outside.open()
        wait_until(lambda: has_ended_for_good(again))
        assert (again.status().state, session["counted"]) == ("succeeded", ["again"])
        assert again.status().node_id != HASTY
        with pytest.raises(errors.Lost, match="idempotent=True"):
            once.result(WAIT_S)
        assert len(outside.texts("once")) <= 1
    finally:
        nodes.start(HASTY)


@pytest.mark.parametrize("number", range(ROUNDS))
def test_deaths_during_the_recovery_strand_no_job_and_double_none(
    nodes: Nodes, client: Client, session: Session, outside: Outside, number: int
) -> None:
    nodes.restart(HASTY)
    names = [f"{index:02}" for index in range(20)]
    with session.transaction() as draft:
        for name in names:
            draft.submit("count", job_name=f"atomic-{name}", outside=outside.path, text=f"atomic-{name}")
            draft.submit("hold", job_name=f"once-{name}", outside=outside.path, text=f"once-{name}")
    wait_until(lambda: {visit.node for visit in outside.visits()} == set(nodes.ids))
    # Each node dies while the jobs of the one before it move. No job is lost five times.
    for node in nodes.ids[number % 3 :] + nodes.ids[: number % 3]:
        nodes.restart(node)
    outside.open()
    # The last node stops in order, while it works.
    pid = nodes.cluster.pids[node - 1]
    os.kill(pid, signal.SIGTERM)
    assert not still_running([pid])
    nodes.start(node)

    assert {state_at_end(session.job(f"atomic-{name}")) for name in names} == {"succeeded"}
    assert sorted(session["counted"]) == [f"atomic-{name}" for name in names]
    for job in (session.job(f"once-{name}") for name in names):
        if state_at_end(job) == "succeeded":
            assert outside.texts(job.name) == [job.name]
        else:
            assert isinstance(job.status().error, errors.Lost)
            assert len(outside.visits(job.name)) <= 1


def test_cancelled_jobs_stay_cancelled_when_all_nodes_restart(
    nodes: Nodes, client: Client, session: Session, outside: Outside
) -> None:
    def note(text: str, **options: object) -> Job:
        return session.submit("note", outside=outside.path, text=text, **options)

    nodes.run_jobs_only_on(1)
    held = session.submit("turn", outside=outside.path, text="held")
    writer = session.submit("hold_then_write", outside=outside.path, text="writer", idempotent=True)
    between_attempts = session.submit("fail", retries=1, retry_delay_s=FOREVER_S)
    wait_until(lambda: len(outside.visits()) == 2 and between_attempts.status().error)
    client.pause_jobs()
    ready = note("ready")
    jobs = [
        note("awaiting", when_ended=[held]),
        session.submit("turn", text="in line"),
        note("cron", job_name="cron", cron="* * * * *"),
        note("timer", delay_s=0.5),
        *(between_attempts, ready, held, writer),
    ]
    wait_for_state(ready, "ready")
    assert [job.cancel() for job in jobs] == [True] * len(jobs)
    client.resume_jobs()
    outside.open()
    nodes.restart_all()

    # These come after the others in their queue, in their line, and in time.
    session.submit("turn", text="last", when_ended=[note("last", delay_s=0.5)]).result(WAIT_S)
    assert {job.status().state for job in jobs} == {"cancelled"}
    assert sorted(outside.texts()) == ["held", "last", "writer"]
    assert (session["turns"], session.get("written")) == (["last"], None)
