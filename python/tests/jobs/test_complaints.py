"""What users of other job systems complain about, on one node. test_lost_nodes.py has what needs several.

SNAKEPIT_ROUNDS=500 gives a million timers, and a backlog of 100,000 jobs.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from snakepit import Client, Session, errors
from tests.jobs import new_tools, old_tools, tools
from tests.jobs.nodes import ROUNDS, Nodes, pool_of, running, state_at_end, wait_for_state
from tests.jobs.outside import Outside
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, wait_until

pytestmark = needs_nodes
VALUE_BYTES_MAX = 65_536


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    # Jobs get two of the three workers.
    limits = {"SNAKEPIT_LIMITS__VALUE_BYTES_MAX": str(VALUE_BYTES_MAX)}
    with running(1, tools, 3, limits, cancel_grace_ms=0) as nodes:
        yield nodes


def submit_many(session: Session, count: int, tool: str, **arguments: Any) -> None:
    for first in range(0, count, 500):
        with session.transaction() as draft:
            for _ in range(min(500, count - first)):
                draft.submit(tool, **arguments)


def started_tools(client: Client, session: Session) -> list[str]:
    return [event.fields["tool"] for event in client.log(session=session, events=["JobStarted"])]


def test_a_killed_worker_loses_no_job_silently(session: Session, outside: Outside) -> None:
    once = session.submit("hold", outside=outside.path, text="once")
    again = session.submit("hold", outside=outside.path, text="again", idempotent=True)
    wait_until(lambda: len(outside.visits()) == 2)
    for visit in outside.visits():
        os.kill(visit.pid, signal.SIGKILL)
    with pytest.raises(errors.Lost, match="idempotent=True") as lost:
        once.result(WAIT_S)
    assert lost.value.maybe_done
    wait_until(lambda: len(outside.visits()) == 3)
    outside.open()
    assert again.result(WAIT_S) == "again"
    assert sorted(outside.texts()) == ["again", "again", "once"]
    assert once.retry(force=True).result(WAIT_S) == "once"


def test_a_job_that_kills_its_workers_backs_off(client: Client, session: Session, outside: Outside) -> None:
    job = session.submit("crash", outside=outside.path, retries=100)
    wait_until(lambda: len(outside.visits()) >= 3)
    assert job.cancel()
    events = client.log(session=session, events=["JobPostponed", "JobDue"])
    steps = [event.fields.get("why", "due") for event in events]
    first, second = [number for number, step in enumerate(steps) if step == "lost"][:2]
    assert (steps[first + 1] == "due", steps[second + 1] == "due") == (False, True)


def test_a_stuck_job_does_not_block_its_session(session: Session, outside: Outside) -> None:
    stuck = session.submit("turn", job_name="stuck", outside=outside.path, text="stuck")
    limited = session.submit("turn", outside=outside.path, text="limited", timeout_s=0.3)
    last = session.submit("turn", text="last")
    wait_until(outside.visits)
    assert (limited.status().state, last.status().state) == ("waiting", "waiting")
    assert "stuck" in limited.status().reason
    session["direct"] = session.submit("echo", text="other tools do not wait").result(WAIT_S)

    assert stuck.cancel()
    last.result(WAIT_S)
    with pytest.raises(errors.ToolError) as raised:
        limited.result(0)
    assert raised.value.type == "DeadlineExceeded"
    assert session["turns"] == ["last"]


def test_a_tool_cannot_deadlock_its_line(session: Session) -> None:
    with pytest.raises(errors.ToolError, match="cannot wait") as raised:
        session.submit("wait_for_next_turn").result(WAIT_S)
    assert "when_ended" in raised.value.hint
    session.job("next").result(WAIT_S)


def test_timers_take_no_worker_and_delay_no_job(client: Client, session: Session) -> None:
    # With the next job, the long form reaches the limit of a session.
    submit_many(session, 2000 * ROUNDS - 1, "fail", delay_s=100 * FOREVER_S)
    soon = session.submit("echo", delay_s=0.2)
    soon.result(WAIT_S)
    status = soon.status()
    assert (status.started_at - status.submitted_at).total_seconds() >= 0.2
    assert set(started_tools(client, session)) == {"echo"}
    assert [event.fields["name"] for event in client.log(session=session, events=["JobDue"])] == [soon.name]


def test_no_job_waits_behind_a_quick_tool_that_has_become_slow(session: Session, outside: Outside) -> None:
    def have_ended(but: int) -> bool:
        return len(list(session.jobs(state=["ready", "running"]))) == but

    submit_many(session, 100, "mostly_quick")
    wait_until(lambda: have_ended(but=0))
    with session.transaction() as draft:
        slow = draft.submit("mostly_quick", outside=outside.path)
        for _ in range(50):
            draft.submit("mostly_quick")
    wait_until(lambda: have_ended(but=1) and outside.visits())
    assert len(list(session.jobs(state="succeeded"))) == 150
    outside.open()
    session.job(slow.name).result(WAIT_S)
    assert outside.texts() == ["slow"]


def test_a_backlog_delays_neither_other_users_nor_calls(
    client: Client, session: Session, outside: Outside
) -> None:
    backlog = client.create_session(f"{session.id}-backlog").with_options(principal="greedy")
    submit_many(backlog, 200 * ROUNDS, "hold", outside=outside.path, text="greedy")
    wait_until(lambda: len(outside.visits()) == 2)
    assert client.call("echo", text="a call").value == "a call"
    modest = session.with_options(principal="modest").submit("hold", outside=outside.path, text="modest")
    assert modest.status().state == "ready"
    outside.open()
    modest.result(WAIT_S)
    backlog.delete_session()
    # The order of the claims does not depend on the speed of the workers.
    starts = client.log(events=["JobStarted"], start=next(iter(client.log(session=backlog.id))).position)
    assert [event.session_id for event in starts].index(session.id) < 10


def test_a_job_exists_only_with_the_data_of_its_transaction(
    client: Client, session: Session, outside: Outside
) -> None:
    with pytest.raises(errors.ToolError, match="as planned"):
        client.call("save_and_submit", session, outside=outside.path, ending="raise")
    with pytest.raises(errors.Lost):
        session.submit("save_and_submit", job_name="dies", outside=outside.path, ending="crash").result(
            WAIT_S
        )
    assert ([job.name for job in session.jobs()], session.get("saved")) == (["dies"], None)
    session.submit("save_and_submit", outside=outside.path, ending="return").result(WAIT_S)
    assert session.job("return").result(WAIT_S) == "return"


def test_payloads_that_are_too_large_are_not_retried(session: Session, outside: Outside) -> None:
    sizes = rf"\d+ bytes.*{VALUE_BYTES_MAX}"
    with pytest.raises(errors.Invalid, match=sizes):
        session.submit("echo", text="x" * 4 * VALUE_BYTES_MAX)
    assert not list(session.jobs())
    job = session.submit("large", outside=outside.path, size=2 * VALUE_BYTES_MAX, retries=3, retry_delay_s=0)
    with pytest.raises(errors.ToolError, match=sizes):
        job.result(WAIT_S)
    assert outside.texts() == ["large"]


def test_each_kind_of_end_counts_for_a_waiting_job(
    client: Client, session: Session, outside: Outside
) -> None:
    parts = [
        session.submit("echo"),
        session.submit("fail"),
        session.submit("crash", outside=outside.path),
        session.submit("hold", outside=outside.path, text="", timeout_s=0.1),
        session.submit("echo", delay_s=FOREVER_S),
    ]
    last = session.submit("states_of", when_ended=parts, names=[part.name for part in parts])
    for part in parts[:-1]:
        state_at_end(part)
    assert last.status().state == "waiting"
    parts[-1].cancel()
    assert last.result(WAIT_S) == ["succeeded", "failed", "failed", "failed", "cancelled"]
    for unknown in (f"unknown@{session.id}", "unknown@unknown"):
        with pytest.raises(errors.NotFound):
            client.job(unknown).status()


def test_new_code_neither_breaks_nor_strands_jobs(
    nodes: Nodes, client: Client, session: Session, outside: Outside
) -> None:
    nodes.put_pool("app", old_tools, 1)
    first = session.submit("greet", name="running", outside=outside.path)
    wait_until(outside.visits)
    second = session.submit("greet", name="waiting", outside=outside.path, when_ended=[first])
    early = session.submit("added", pool="app")
    wait_for_state(early, "ready")
    assert "offers added" in early.status().reason

    nodes.put_pool("app", new_tools, 1)
    wait_until(lambda: "added" in [tool.name for tool in client.tools()])
    outside.open()
    results = [job.result(WAIT_S) for job in (first, second, early)]
    assert results == ["old running", "new waiting", "added"]
    assert outside.texts() == ["running"]


def test_a_job_of_an_unknown_tool_is_serial_only_until_the_tool_appears(
    nodes: Nodes, client: Client, session: Session
) -> None:
    failing = session.submit("fail", job_name="guessed", pool="later", retries=1, retry_delay_s=FOREVER_S)
    serial = session.submit("turn", pool="later", text="first")
    with pytest.raises(errors.SnakepitError, match="which job guessed has"):
        client.call("turn", session, text="second", timeout_s=2)
    client.put_pool("later", pool_of(tools, 1))
    try:
        session.submit("turn", text="third").result(WAIT_S)
        assert session["turns"] == ["first", "second", "third"]
        assert failing.cancel()
        released = [event.fields["name"] for event in client.log(session=session, events=["JobDue"])]
        assert serial.name not in released
    finally:
        client.remove_pool("later")
