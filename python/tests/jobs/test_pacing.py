"""Rate limits, postponements and steps on real nodes. The tests of the state machine have the exact rules."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from snakepit import Client, JobStatus, Session, errors
from tests.jobs import pacing_tools
from tests.jobs.nodes import Nodes, running, state_at_end
from tests.jobs.outside import Outside
from tests.jobs.pacing_tools import paid
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import growing_limits, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(1, pacing_tools, 1) as nodes:
        yield nodes


def test_a_provider_rejects_few_requests_of_three_nodes_while_the_leader_changes(outside: Outside) -> None:
    with running(3, pacing_tools, 1, concurrency="thread", slots=8) as nodes:
        hourly = nodes.client.submit("hourly")
        jobs = [nodes.client.submit("request", outside=outside.path) for _ in range(150)]
        for node in (2, 3):
            nodes.try_transfer(node)
        assert [state_at_end(job) for job in jobs] == ["succeeded"] * 150
        assert len(outside.texts("rejected")) < 15
        events, other = nodes.client.log(events=["JobStarted"]), hourly.status().position
        starts = [event.time for event in events if event.fields["submitted"] != other]
        assert (
            min(last - first for first, last in zip(starts, starts[30:], strict=False)).total_seconds() >= 1
        )
        assert (hourly.status().state, hourly.status().attempt) == ("ready", 1)


def test_a_retry_waits_for_the_rate_limit_without_a_slot(nodes: Nodes, client: Client) -> None:
    job = client.submit("hourly")
    reason = "waits for the rate limit of hourly, which is 1/h"
    wait_until(lambda: (status := job.status()).attempt == 1 and status.reason == reason)
    assert client.submit("ping").result() == "pong"
    # On a busy machine, the limit can pass before the node waits for the job.
    for limit_s in growing_limits(0.2):
        with pytest.raises(errors.SnakepitError) as raised:
            client.call("hourly", timeout_s=limit_s)
        if "continues and is ready" in str(raised.value):
            break
    assert isinstance(raised.value, errors.Unknown)
    with client.stream("hourly") as stream:
        assert next(stream.events()).kind == "job"
        wait_until(lambda: client.job(stream.job_id).status().reason == reason)
    assert sum(status.attempt for status in client.jobs(tool="hourly")) == 1


def test_a_run_after_a_conflict_counts(client: Client, session: Session, outside: Outside) -> None:
    session["n"] = 0
    job = session.submit("hourly_atomic", outside=outside.path)
    wait_until(outside.texts)
    session["n"] = 10
    outside.open()
    wait_until(lambda: "rate limit" in job.status().reason)
    assert client.submit("ping").result() == "pong"
    assert (outside.texts(), session["n"]) == (["run"], 10)


def test_a_conflict_keeps_the_order_of_turns(session: Session, outside: Outside) -> None:
    session["chat"] = []
    jobs = [session.submit("turn", outside=outside.path, text=text) for text in "ab"]
    wait_until(outside.texts)
    session["chat"] = ["edit"]
    outside.open()
    jobs[1].result()
    assert (outside.texts(), session["chat"]) == (["a", "a", "b"], ["edit", "a", "b"])


def test_postponements_do_not_count_as_conflicts(client: Client, session: Session, outside: Outside) -> None:
    session["n"] = 0
    job = session.submit("late_conflict", outside=outside.path)
    wait_until(outside.texts)
    session["n"] = 10
    outside.open()
    assert state_at_end(job) == "succeeded"
    assert "lost" not in {it.fields["why"] for it in client.log(session=session, events=["JobPostponed"])}


@pytest.mark.parametrize("subject", ["", "bob"])
def test_a_chat_streams_stops_and_restarts(client: Client, outside: Outside, subject: str) -> None:
    session = client.create_session("sealed:chat" if subject else "chat", subject=subject)

    def turn(name: str, first: str, *actions: str) -> tuple[list[str], JobStatus]:
        """The events of a turn. The actions happen after the model has sent `first`."""
        place = outside.beside(name)
        stream = client.stream("answer", session, text=place.path)
        events = stream.events()
        assert next(events).kind == "job"
        job = client.job(stream.job_id)
        wait_until(place.texts)
        if first:
            Path(place.path, first).touch()
            assert next(events).value == first
        for action in actions:
            if action == "stop":
                job.stop()
            elif action == "edit":
                session.append("chat", {"content": "edit"})
            else:
                Path(place.path, action).touch()
        seen: list[str] = []
        with contextlib.suppress(errors.SnakepitError):
            seen.extend(event.value if event.kind == "item" else event.kind for event in events)
        return seen, job.status()

    assert turn("early", "", "stop")[0] == []
    assert turn("middle", "a", "stop")[0] == []
    assert turn("conflict", "a", "edit", "b")[0][-3:] == ["restart", "a", "b"]
    assert turn("later", "a", "b")[0] == ["restart", "a", "b"]
    status = turn("both", "a", "edit", "stop")[1]
    texts = [Path(message["content"]).name for message in session["chat"]]
    assert texts == ["early", "", "middle", "a", "edit", "conflict", "ab", "later", "ab", "edit"]
    assert status.state == "cancelled"
    assert status.reason.startswith("it was stopped")
    assert status.reason.endswith(
        "another caller changed what the tool had read, so its changes were discarded"
    )


def test_a_step_that_a_stop_has_cut_short_is_not_stored(client: Client, outside: Outside) -> None:
    job = client.submit("essay", outside=outside.path)
    wait_until(outside.texts)
    job.stop()
    assert state_at_end(job) == "failed"
    for token in "ab":
        Path(outside.path, token).touch()
    assert job.retry(force=True).result() == "ab"


def test_a_postponement_uses_no_retry_and_is_bounded(client: Client, session: Session) -> None:
    assert session.submit("patient", seconds=0).result() == 3
    assert session["attempts"] == [3]
    job = session.submit("patient", seconds=1e8)
    wait_until(lambda: "RetryLater" in job.status().reason)
    status = job.status()
    assert status.due_at
    assert status.started_at
    assert (status.state, (status.due_at - status.started_at).days) == ("waiting", 1)
    with pytest.raises(errors.ToolError, match="try again later"):
        client.call("impatient")


@pytest.mark.parametrize(("tool", "subject"), [("research", ""), ("research_async", ""), ("research", "ann")])
def test_steps_survive_a_failed_transaction(
    client: Client, outside: Outside, tool: str, subject: str
) -> None:
    session = client.create_session(f"sealed:{tool}" if subject else tool, subject=subject)
    job = session.submit(tool, job_name="j", outside=outside.path)
    assert (state_at_end(job), dict(session)) == ("failed", {})
    outside.open()
    assert job.retry(force=True).result() == "secret answer to b"
    assert (paid(outside.path), list(session)) == (["a", "b"], ["all"])
    assert len(list(Path(outside.path).glob("run-*"))) == 2, "steps cause no conflicts"
    events = client.log(session=session, events=["JobStepStored"])
    assert [b"secret" in event.data for event in events] == [not subject] * 2
    session.submit(tool, job_name="j", replace_job=True, outside=outside.path).result()
    assert paid(outside.path) == ["a", "b"] * 2


def test_a_long_stream_is_stored_while_its_attempt_fails(client: Client, outside: Outside) -> None:
    session = client.create_session("sealed:narrate", subject="narrator")
    assert session.submit("narrate", outside=outside.path).result() == 5000
    assert paid(outside.path) == ["story"]


def test_steps_survive_a_crash_in_a_job_without_a_session(client: Client, outside: Outside) -> None:
    assert client.submit("crash_once", outside=outside.path).result() == "secret answer to a"
    assert paid(outside.path) == ["a"]


def test_a_step_that_is_too_large_is_not_paid_for_again(client: Client) -> None:
    job = client.submit("too_large")
    with pytest.raises(errors.ToolError, match="value_bytes_max"):
        job.result()
    assert job.status().attempt == 1
