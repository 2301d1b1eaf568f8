"""Work moves away from a worker that can't run it, and a worker from a node that sends none."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from snakepit import errors
from tests.fleet.site import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, wait_until
from tests.worker import holding_tools
from tests.worker.holding import ADAPTER, Hold, holds

pytestmark = needs_nodes

TOOLS = Path(holding_tools.__file__).read_text()


@pytest.fixture
def gates(tmp_path: Path) -> Iterator[list[Hold]]:
    yield (gates := holds(tmp_path, 3))
    for gate in gates:
        gate.open()


def test_async_jobs_avoid_a_blocked_loop(site: Site, gates: list[Hold]) -> None:
    site.add_fleet()
    project = site.project(TOOLS, "slots = 20")
    site.start(project, site.on_node(1))
    site.wait_for_tool("block_loop")
    blocker = site.client.submit("block_loop", gate=gates[0].path)
    gates[0].wait()
    jobs = [site.client.submit("pid_async") for _ in range(10)]
    healthy = site.start(project, site.on_node(2))
    assert [job.result(WAIT_S) for job in jobs] == [healthy.pid] * 10
    gates[0].open()
    blocker.result(WAIT_S)
    healthy.stop()
    assert site.client.submit("pid_async").result(WAIT_S) != healthy.pid


@pytest.mark.parametrize("event", ["pause", "kill"])
def test_free_slots_move_to_another_node(site: Site, gates: list[Hold], event: str) -> None:
    site.add_fleet()
    worker = site.start(site.project(TOOLS, "slots = 2"))
    site.wait_for_tool("hold")
    earlier = site.client.submit("hold", gate=gates[0].path)
    gates[0].wait()
    node = earlier.status().node_id
    if event == "pause":
        site.command("job", "pause", "--node", str(node))
    else:
        site.cluster.kill(node)
    try:
        client = site.connect("ann", node % 3 + 1)
        wait_until(lambda: worker.log.count("serving pool") == 2)
        later = [client.submit("hold", gate=gate.path, pool="shop") for gate in gates[1:]]
        wait_until(lambda: any(gate.has_begun for gate in gates[1:]))
        assert not all(gate.has_begun for gate in gates[1:])
        gates[0].open()
        for gate in gates[1:]:
            gate.wait()
        for gate in gates[1:]:
            gate.open()
        for job in [earlier, *later] if event == "pause" else later:
            job.result(WAIT_S)
    finally:
        if event == "pause":
            site.command("job", "resume", "--node", str(node))
        else:
            site.cluster.start(node)
    worker.stop()


def test_a_lost_call_ends_its_worker_but_no_other_job(site: Site, gates: list[Hold]) -> None:
    site.add_fleet("cancel_grace_ms=500")
    worker = site.start(site.project(TOOLS))
    site.wait_for_tool("hold")
    lost = site.client.submit("hold", gate=gates[0].path)
    gates[0].wait()
    node = lost.status().node_id
    site.command("job", "pause", "--node", str(node))
    client = site.connect("ann", node % 3 + 1)
    healthy = client.submit("hold", gate=gates[1].path, pool="shop")
    gates[1].wait()
    site.cluster.kill(node)
    site.cluster.start(node)
    site.command("job", "resume", "--node", str(node))
    wait_until(lambda: "serves until" in worker.log)
    assert client.submit("pid").result(WAIT_S) == worker.pid
    gates[1].open()
    healthy.result(WAIT_S)
    assert worker.exit_code() == 1


@pytest.mark.parametrize("kind", ["fleet", "serve"])
def test_only_a_fleet_hands_a_workflow_over_after_sigterm(site: Site, gates: list[Hold], kind: str) -> None:
    if kind == "fleet":
        site.add_fleet()
    start, project = site.start if kind == "fleet" else site.serve, site.project(TOOLS)
    old = start(project)
    site.wait_for_tool("in_order")
    job = site.new_session().submit("in_order", gates=[gate.path for gate in gates])
    gates[0].wait()
    new = start(project)
    old.signal(signal.SIGTERM)
    wait_until(lambda: "draining" in [it["state"] for it in site.ask("worker", "ls")])
    for gate in gates:
        gate.open()
    assert old.exit_code() == 0
    last = new if kind == "fleet" else old
    assert job.result(WAIT_S) == [old.pid, last.pid, last.pid]
    assert [len(Path(f"{gate.path}.runs").read_text().split()) for gate in gates] == [1, 1, 1]


def test_a_stopping_node_hands_its_workflows_over(site: Site, gates: list[Hold]) -> None:
    pool = ("--adapter", ADAPTER, "--python", sys.executable, "--size", "1")
    site.command("pool", "add", "own", *pool, "--set", "drain_timeout_ms=60000")
    site.wait_for_tool("in_order")
    job = site.new_session().submit("in_order", gates=[gate.path for gate in gates], timeout_s=FOREVER_S)
    gates[0].wait()
    node = job.status().node_id
    with ThreadPoolExecutor() as threads:
        stopped = threads.submit(site.stop_node, node)
        wait_until(lambda: "draining" in [it["state"] for it in site.ask("worker", "ls")])
        gates[0].open()
        stopped.result()
    site.cluster.start(node)
    for gate in gates:
        gate.open()
    first, second, _ = job.result(WAIT_S)
    assert first != second
    assert [len(Path(f"{gate.path}.runs").read_text().split()) for gate in gates] == [1, 1, 1]


def test_versions_differ_by_a_lazily_imported_file(site: Site) -> None:
    site.add_fleet()
    for text in ("x = 1", "x = 1", "x = 2"):
        project = site.project(TOOLS)
        (project / "lazy.py").write_text(text)
        (project / "worker.log").write_text(project.name)
        site.start(project)
    assert len({it["code"] for it in site.ask("worker", "ls")}) == 2


def test_a_call_without_workers_says_so(site: Site) -> None:
    site.add_fleet("queue_timeout_ms=2000")
    worker = site.start(site.project(TOOLS))
    site.wait_for_tool("pid")
    worker.stop()
    with pytest.raises(errors.Exhausted, match="pool shop") as caught:
        site.client.call_with("pid", {}, timeout_s=3)
    assert "timeout_s" not in caught.value.hint
