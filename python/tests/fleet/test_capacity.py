"""Stopping, freezing or updating an external worker fails no work that it hasn't started."""

from __future__ import annotations

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import errors
from tests.fleet.site import NEW_TOOLS, TOOLS, Site, Start
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes


@pytest.mark.parametrize("other_node", [1, 2])
def test_a_draining_worker_gets_nothing_new(site: Site, start: Start, gate: Gate, other_node: int) -> None:
    project = site.project()
    leaving = start(project, site.on_node(1))
    client = site.connect("ann", 1)
    long_job = client.submit("hold", name="long", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    staying = start(project, site.on_node(other_node))
    leaving.signal(signal.SIGTERM)
    wait_until(lambda: "draining" in [it["state"] for it in site.ask("worker", "ls")])
    jobs = [client.submit("work", name=str(number)) for number in range(6)]
    session = site.new_session(1)
    assert {client.call("pid").value for _ in range(10)} == {staying.pid}
    assert list(client.stream("count", session, to=2)) == [0, 1]
    assert [(job.result(WAIT_S), job.status().attempt) for job in jobs] == [(staying.pid, 1)] * 6
    gate.open()
    assert (long_job.result(WAIT_S), leaving.exit_code()) == (leaving.pid, 0)


@pytest.mark.parametrize("other_node", [1, 2])
def test_a_frozen_worker_gets_nothing_new(site: Site, start: Start, other_node: int) -> None:
    project = site.project()
    frozen, healthy = start(project, site.on_node(1)), start(project, site.on_node(other_node))
    frozen.signal(signal.SIGSTOP)
    wait_until(lambda: any("no heartbeats" in (it["problem"] or "") for it in site.ask("worker", "ls")))
    assert sorted(it["state"] for it in site.ask("worker", "ls")) == ["ready", "silent"]
    client = site.connect("ann", 1)
    jobs = [client.submit("work", name=str(number)) for number in range(8)]
    assert {client.call("pid").value for _ in range(10)} == {healthy.pid}
    assert {job.result(WAIT_S) for job in jobs} == {healthy.pid}
    frozen.signal(signal.SIGCONT)
    healthy.stop()
    assert client.submit("work", name="later").result(WAIT_S) == frozen.pid


def test_serve_takes_jobs_from_one_node_at_a_time(site: Site, gate: Gate) -> None:
    worker = site.serve(site.project())
    wait_until(lambda: [it["ready"] for it in site.ask("pool", "ls")[0]["nodes"]] == [1, 1, 1])
    assert len(site.ask("worker", "ls")) == 1
    jobs = [site.client.submit("hold", name=str(number), gate=gate.path) for number in range(12)]
    wait_until(lambda: len(site.effects("begin")) == 4)
    [node] = {it.node_id for it in site.client.jobs(state="running")}
    assert len(list(site.client.jobs(state="running"))) == 4
    wait_until(lambda: "busy" in jobs[-1].status().reason)
    site.command("job", "pause", "--node", str(node))
    try:
        gate.open()
        assert {job.result(WAIT_S) for job in jobs} == {worker.pid}
    finally:
        site.command("job", "resume", "--node", str(node))


@pytest.mark.parametrize("new_node", [1, 2])
@pytest.mark.parametrize("is_rollback", [False, True])
def test_a_job_finds_the_code_that_accepts_it(
    site: Site, start: Start, new_node: int, is_rollback: bool
) -> None:
    versions = [(site.project(), site.on_node(1)), (site.project(NEW_TOOLS), site.on_node(new_node))]
    for version in reversed(versions) if is_rollback else versions:
        start(*version)
    # A submit that names its pool isn't checked.
    valid = [site.client.submit("mail", to=str(it), lang="de", pool="shop") for it in range(10)]
    invalid = site.client.submit("mail", to="x", font="large", pool="shop")
    assert [job.result(WAIT_S) for job in valid] == [str(it) for it in range(10)]
    with pytest.raises(errors.ToolError, match="font"):
        invalid.result(WAIT_S)


def test_a_submit_may_suit_any_version_of_a_fleet(site: Site) -> None:
    site.add_fleet()
    for source in (NEW_TOOLS, TOOLS):
        site.start(site.project(source), site.on_node(1))
    assert site.connect("ann", 1).submit("mail", to="x", lang="de").result(WAIT_S) == "x"


def test_a_call_says_that_its_fleet_has_no_worker(site: Site) -> None:
    site.add_fleet()
    worker = site.start(site.project())
    site.wait_for_tool("pid")
    worker.stop()
    with pytest.raises(errors.SnakepitError, match="none is connected"):
        site.client.call("pid", timeout_s=3)


def test_a_fleet_leaves_a_paused_node(site: Site) -> None:
    site.add_fleet()
    worker = site.start(site.project())
    [node] = (it["node"] for it in site.ask("worker", "ls"))
    site.command("job", "pause", "--node", str(node))
    try:
        assert site.client.submit("work", name="elsewhere", pool="shop").result(WAIT_S) == worker.pid
    finally:
        site.command("job", "resume", "--node", str(node))


def test_a_workflow_finds_the_code_that_can_replay_it(site: Site, start: Start) -> None:
    old, new = site.project(TOOLS), site.project(NEW_TOOLS)
    worker = start(new, site.on_node(1))
    site.wait_for_tool("order")
    sessions = [site.new_session() for _ in range(12)]
    jobs = [session.submit("order", name=str(number)) for number, session in enumerate(sessions)]
    wait_until(lambda: len(site.effects("pay")) == 12)
    start(old, site.on_node(1))
    start(old, site.on_node(2))
    for session in sessions[:8]:
        session["go"] = True
    for job in jobs[:8]:
        job.result(WAIT_S)

    worker.stop()
    for session in sessions[8:]:
        session["go"] = True
    wait_until(lambda: len(site.ask("job", "ls", "--state", "blocked")) == 4)
    start(new, site.on_node(3))
    for job in jobs[8:]:
        job.result(WAIT_S)
    assert [len(site.effects(event)) for event in ("thanks", "pay", "ship")] == [12, 12, 12]


def test_a_workflow_that_no_code_can_replay_stays_blocked(site: Site) -> None:
    site.add_fleet()
    worker = site.start(site.project(NEW_TOOLS))
    session = site.new_session()
    job = session.submit("order", name="a")
    wait_until(lambda: site.effects("pay"))
    worker.stop()
    for node in (1, 2):
        site.start(site.project(f"{TOOLS}\n# {node}"), site.on_node(node))
    session["go"] = True
    wait_until(lambda: job.status().reason.startswith("blocked: tried with code"))
    attempt = job.status().attempt
    # The leader looks for other code every two seconds.
    time.sleep(5)
    assert job.status().attempt == attempt


def test_a_worker_outlives_its_node(site: Site, gate: Gate) -> None:
    site.add_fleet()
    worker = site.start(site.project(settings="slots = 1"))
    site.wait_for_tool("hold")
    job = site.client.submit("hold", name="drained", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    node = job.status().node_id
    with ThreadPoolExecutor() as threads:
        stopped = threads.submit(site.stop_node, node)
        wait_until(lambda: "draining" in [it["state"] for it in site.ask("worker", "ls")])
        gate.open()
        stopped.result()
    site.cluster.start(node)
    assert (job.result(WAIT_S), job.status().attempt) == (worker.pid, 1)

    gate.close()
    job = site.client.submit("hold", name="lost", gate=gate.path, idempotent=True)
    wait_until(lambda: site.effects("begin", "lost"))
    site.cluster.kill(node := job.status().node_id)
    site.cluster.start(node)
    # Its only slot is still in use.
    wait_until(lambda: job.status().state == "ready")
    assert site.ask("worker", "ls") == []
    gate.open()
    assert job.result(WAIT_S) == worker.pid
