"""A failed job shows where it has failed, in `job show` and in the node's log."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from snakepit import Client, Session, errors
from tests.jobs.nodes import Nodes, running, state_at_end
from tests.support import failing_tools
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, growing_limits, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(1, failing_tools, 1) as nodes:
        yield nodes


def wait_for_log(nodes: Nodes, *parts: str) -> None:
    log = nodes.cluster.dir / "node-1" / "log"
    wait_until(lambda: any(all(part in line for part in parts) for line in log.read_text().splitlines()))


def test_an_exception_has_its_traceback(nodes: Nodes, session: Session) -> None:
    job = session.submit("fail", key="customer")
    assert state_at_end(job) == "failed"
    assert "in look_up" in nodes.command("job", "show", job.id)
    wait_for_log(nodes, "ERROR", job.id, "in look_up", "KeyError: 'customer'")


@pytest.mark.parametrize("subject", ["", "ada"])
def test_a_timeout_has_its_stack_and_output(nodes: Nodes, client: Client, subject: str) -> None:
    session = client.create_session(f"{'sealed:' if subject else ''}timeouts", subject=subject)
    # On a busy machine, the limit can pass before the tool sleeps.
    for limit_s in growing_limits(0.3):
        job = session.submit("hang", timeout_s=limit_s)
        with pytest.raises(errors.ToolError, match="DeadlineExceeded") as raised:
            job.result(WAIT_S)
        if "in sleep" in raised.value.traceback:
            break
    shown = nodes.command("job", "show", job.id)
    assert all(part in shown for part in ("in hang", "in sleep", "sleeping"))
    wait_for_log(nodes, "ERROR", job.id, "timed out", "in sleep")


def test_the_caller_of_a_durable_tool_still_gets_a_timeout(client: Client, session: Session) -> None:
    with pytest.raises(errors.SnakepitError, match="has failed: the attempt") as raised:
        client.call("hang_durably", session)
    assert "still running at its deadline" not in str(raised.value)


def test_a_crash_has_its_stack_and_output(nodes: Nodes, session: Session) -> None:
    job = session.submit("crash")
    assert state_at_end(job) == "failed"
    shown = nodes.command("job", "show", job.id)
    assert all(part in shown for part in ("SIGSEGV", "in string_at", "in crash", "job retry"))
    wait_for_log(nodes, "ERROR", job.id, "SIGSEGV", "in crash")
    shown = json.loads(nodes.command("job", "show", job.id, "-o", "json"))
    assert (shown["outcome"], shown["stdout"]) == ("lost", "last words\n")
    with pytest.raises(errors.Lost):
        job.result(WAIT_S)


def test_calls_name_their_jobs(nodes: Nodes, session: Session) -> None:
    jobs = [session.submit("fail", key="customer"), session.submit("crash")]
    assert [state_at_end(job) for job in jobs] == ["failed"] * 2
    calls = json.loads(nodes.command("calls", "--session", session.id, "-o", "json"))
    assert [call["job"] for call in reversed(calls)] == [job.id for job in jobs]
