"""`wait_for` and the timeline of steps, on real nodes. `tools/test_waits.py` has the rules of the answer."""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from snakepit import connect
from tests.jobs import approval_tools
from tests.jobs.approval_tools import notes
from tests.jobs.nodes import POOL, pool_of, running
from tests.jobs.test_operating import restore  # noqa: F401
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

REASON = "waits for variable approved from staff-*"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    # Users need a node key.
    key = str(tmp_path_factory.mktemp("approvals") / "node.key")
    snakepit("cluster", "keygen", key)
    with running(1, approval_tools, 1, {"SNAKEPIT_NODE__KEY": key}) as nodes:
        yield nodes


def submit_review(session, outside, **options):
    job = session.submit("review", job_name="review", outside=outside.path, **options)
    wait_until(lambda: job.status().reason.startswith(REASON))
    return job


@pytest.mark.parametrize("subject", ["", "bob"])
def test_each_instalment_needs_its_own_answer(client, outside, subject):
    session = client.create_session("sealed:instalments" if subject else "instalments", subject=subject)
    session.with_options(principal="customer")["approved"] = "please"
    job = session.submit("instalments", outside=outside.path)
    for attempt, is_approved in enumerate((True, False, True), 1):
        wait_until(
            lambda n=attempt: (status := job.status()).attempt == n and status.reason.startswith(REASON)
        )
        session.with_options(principal="staff-eve")["approved"] = is_approved
    job.result()
    assert notes(outside.path) == ["5", "5000"]


@pytest.mark.parametrize("subject", ["", "ann"])
def test_the_log_and_the_timeline_name_the_approver(nodes, client, outside, subject):
    session = client.create_session(f"sealed:{subject}" if subject else "plain", subject=subject)
    job = submit_review(session, outside)
    status = job.status()
    assert (status.state, round((status.due_at - status.started_at).total_seconds() / 86400)) == (
        "waiting",
        3,
    )
    assert (status.error, status.value) == (None, None)
    assert REASON in nodes.command("job", "ls", "--state", "waiting", "--wide")
    assert session.submit("child", variable="x").result() is None, "the only slot is free"
    session.with_options(principal="customer")["approved"] = "mine"
    session.with_options(principal="staff-eve")["approved"] = "secret"
    assert (job.result(), job.status().attempt, notes(outside.path)) == ("secret", 2, ["notice", "refund"])

    steps = json.loads(nodes.command("job", "show", job.id, "-o", "json"))["steps"]
    assert [(it["attempt"], it["name"].rpartition(".")[2], json.loads(it["result"])) for it in steps] == [
        (1, "note", "sent notice"),
        (1, "wait_for", {"variable": "approved", "by": "staff-*", "timeout_s": 259200}),
        (2, "wait_for answered", {"variable": "approved", "by": "staff-eve", "version": 2}),
        (2, "note", "sent refund"),
    ]
    assert {event.fields["outcome"] for event in client.log(session=session, events=["CallEnded"])} == {"ok"}
    assert "sent refund" in nodes.command("job", "show", job.id)
    assert any(b"secret" in event.data for event in client.log(session=session)) == (not subject)


def test_other_users_see_neither_the_variable_nor_the_steps(nodes, session, outside):
    job = submit_review(session, outside)
    bob = nodes.command("user", "add", "bob").strip()
    for words in (["show", job.id], ["ls", "--session", session.id]):
        shown = snakepit("job", *words, "--endpoints", bob, "-o", "json")
        assert "waits for a variable" in shown
        assert "approved" not in shown
        assert "notice" not in shown


def test_a_wait_survives_a_restore(nodes, session, outside, restore):  # noqa: F811
    job = submit_review(session, outside)
    nodes.back_up(backup := f"{outside.path}/backup")
    with connect(restore(backup), timeout_s=WAIT_S) as copy:
        copy.put_pool(POOL, pool_of(approval_tools, 1))
        copy.resume_jobs()
        copy.session(session.id).with_options(principal="staff-eve")["approved"] = True
        assert (copy.job(job.id).result(WAIT_S), notes(outside.path)) == (True, ["notice", "refund"])


def test_a_late_answer_does_not_count_even_if_the_job_runs_later(client, session, outside):
    job = session.submit("review", outside=outside.path, wait_s=0.2)
    wait_until(lambda: job.status().attempt > 0)
    client.pause_jobs()
    wait_until(lambda: job.status().state in ("ready", "succeeded"))
    session.with_options(principal="staff-eve")["approved"] = True
    client.resume_jobs()
    assert (job.result(), notes(outside.path)) == (False, ["notice"])


def test_a_fork_or_a_replay_by_staff_is_no_approval(nodes, client, session, outside):
    session.with_options(principal="customer")["approved"] = True
    position = str(next(session.history("approved")).position)
    nodes.command("session", "fork", session.id, "--at", position, "--as", "copy", "--principal", "staff-eve")
    submit_review(client.session("copy"), outside)
    job = session.submit("review", outside=outside.path, wait_s=1)
    assert job.result() is False
    call = json.loads(nodes.command("job", "show", job.id, "-o", "json"))["call"]
    with pytest.raises(subprocess.CalledProcessError) as different:
        nodes.command("call", "replay", call, "--principal", "staff-eve")
    assert "a replay can't wait" in different.value.stdout
    assert "refund" not in notes(outside.path)


def test_a_parent_collects_the_results_of_its_children(session):
    assert session.submit("parent").result() == ["a", "b"]


def test_a_replay_warns_that_steps_run_again(nodes, session, outside):
    session["approved"] = "yes"
    with_steps, without = (
        session.submit("swallow", outside=outside.path),
        session.submit("child", variable="x"),
    )
    for job, warns in [(with_steps, True), (without, False)]:
        job.result()
        call = json.loads(nodes.command("job", "show", job.id, "-o", "json"))["call"]
        command = [
            os.environ["SNAKEPIT_BIN"],
            "call",
            "replay",
            call,
            "--endpoints",
            nodes.cluster.endpoints[0],
        ]
        for options in (["--dry-run"], []):
            done = subprocess.run([*command, *options], capture_output=True, text=True, check=True)
            assert ("runs them again" in done.stderr) == warns


def test_the_stream_of_a_tool_with_running_max_is_a_job(client, session):
    [job_id] = client.stream("limited", session)
    assert client.job(job_id).status().state == "succeeded"


def test_a_wait_survives_new_workers_a_failover_and_a_restart_of_all_nodes(outside):
    with running(3, approval_tools, 1) as nodes:
        session = nodes.client.create_session("s")
        job = submit_review(session, outside)
        nodes.put_pool(POOL, approval_tools, 1, env={"RELEASE": "2"})
        nodes.restart_all()
        [leader] = [node["node"] for node in nodes.cluster.status() if node["role"] == "leader"]
        nodes.client.pause_jobs()
        session.with_options(principal="staff-eve")["approved"] = True
        nodes.restart(leader)
        nodes.client.resume_jobs()
        assert (job.result(), notes(outside.path)) == (True, ["notice", "refund"])
