"""What an operator does while jobs are open: restore a backup, erase a subject, remove a user."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from snakepit import Client, Session, connect, errors
from tests.jobs import tools
from tests.jobs.nodes import POOL, Nodes, check_log, pool_of, running, state_at_end, wait_for_state
from tests.jobs.outside import Outside
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    # Users need a node key.
    key = str(tmp_path_factory.mktemp("jobs") / "node.key")
    snakepit("cluster", "keygen", key)
    with running(1, tools, 1, {"SNAKEPIT_NODE__KEY": key}, concurrency="thread", slots=4) as nodes:
        yield nodes


@pytest.fixture
def restore(reserve_port: Callable[[], int]) -> Iterator[Callable[[str], str]]:
    """Starts a copy of a backup, and returns its address."""
    with tempfile.TemporaryDirectory(prefix="snakepit-") as folder:

        def start(backup: str) -> str:
            port = str(reserve_port())
            options = ["--nodes", "1", "--workers", "0", "--base-port", port, "--detach"]
            snakepit("cluster", "up", "--dir", folder, "--from", backup, *options)
            return f"127.0.0.1:{port}"

        yield start
        if Path(folder, "cluster.json").exists():
            snakepit("cluster", "down", "--dir", folder)


def test_a_restore_starts_nothing(
    nodes: Nodes, session: Session, outside: Outside, restore: Callable[[str], str]
) -> None:
    again = session.submit("hold", outside=outside.path, text="again", idempotent=True)
    once = session.submit("hold", outside=outside.path, text="once")
    charge = session.submit("note", outside=outside.path, text="charge", when_ended=[once])
    wait_until(lambda: len(outside.visits()) == 2)
    backup = f"{outside.path}/backup"
    nodes.back_up(backup)
    outside.open()
    assert [job.result(WAIT_S) for job in (again, once, charge)] == ["again", "once", "charge"]

    with connect(restore(backup), timeout_s=WAIT_S) as copy:
        again, once, charge = (copy.job(job.id) for job in (again, once, charge))
        with pytest.raises(errors.Lost):
            once.result(WAIT_S)
        copy.put_pool(POOL, pool_of(tools, 2))
        wait_until(lambda: "echo" in [tool.name for tool in copy.tools()])
        assert copy.call("echo", text="calls work").value == "calls work"
        for job in (again, charge):
            wait_for_state(job, "ready")
            assert "job resume" in job.status().reason
        assert len(outside.visits()) == 3

        charge.cancel()
        copy.resume_jobs()
        assert again.result(WAIT_S) == "again"
        assert sorted(outside.texts()) == ["again", "again", "charge", "once"]
        kinds = [event.kind for event in copy.log(events=["ClusterRestored", "JobsPaused", "JobStarted"])]
        assert kinds[kinds.index("ClusterRestored") :][-2:] == ["JobsPaused", "JobStarted"]
        check_log(copy.log())


def test_sealed_jobs_survive_their_node_but_not_their_subject(
    nodes: Nodes, client: Client, outside: Outside
) -> None:
    secret = "only Ada may know this"
    kept, erased = (client.create_session(f"sealed:{name}", subject=name) for name in ("kept", "erased"))
    ended = erased.submit("echo", text=secret)
    assert ended.result(WAIT_S) == secret
    survivor, held = (each.submit("count", outside=outside.path, text=secret) for each in (kept, erased))
    waiting = erased.submit("note", outside=outside.path, text=f"never: {secret}", when_ended=[held])
    wait_until(lambda: len(outside.visits()) == 2)
    nodes.restart_all()
    wait_until(lambda: len(outside.visits()) == 4)
    client.erase_subject("erased")
    outside.open()

    survivor.result(WAIT_S)
    assert kept["counted"] == [secret]
    assert [state_at_end(job) for job in (ended, held, waiting)] == ["succeeded", "failed", "failed"]
    for job in (ended, held, waiting):
        with pytest.raises(errors.Refused, match="erased"):
            job.result(0)
    assert outside.texts() == [secret] * 4
    assert not [event for event in client.log() if secret.encode() in event.data]


def test_a_removed_user_starts_no_more_jobs(nodes: Nodes, session: Session, outside: Outside) -> None:
    line = nodes.command("user", "add", "bob").strip()
    with connect(line, timeout_s=WAIT_S) as bob:
        own = bob.session(session.id)
        held = own.submit("hold_then_submit", outside=outside.path, text="held").name
        waiting = own.submit("note", outside=outside.path, text="waiting", when_ended=[held]).name
    wait_until(outside.visits)
    nodes.command("user", "rm", "bob")
    outside.open()

    # The running attempt ends, but its next step has only the rights of its user.
    assert [state_at_end(session.job(name)) for name in (held, waiting, "next")] == [
        "succeeded",
        "cancelled",
        "cancelled",
    ]
    assert "bob was removed" in session.job(waiting).status().reason
    assert outside.texts() == ["held"]


def test_removing_several_users_names_the_open_jobs_of_each(nodes: Nodes, session: Session) -> None:
    ids = []
    for name in ("cat", "dan", "eve"):
        with connect(nodes.command("user", "add", name).strip(), timeout_s=WAIT_S) as user:
            ids.append(user.session(session.id).submit("echo", delay_s=3600).id)
    assert json.loads(nodes.command("user", "rm", "cat", "dan", "-o", "json"))["open_jobs"] == ids[:2]
