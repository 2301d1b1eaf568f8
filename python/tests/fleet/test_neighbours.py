"""One job's crash, blocked loop or stuck function neither fails its neighbours nor idles their slots."""

from __future__ import annotations

import pytest

from snakepit import errors
from tests.fleet.site import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, Gate, wait_until

pytestmark = needs_nodes


@pytest.mark.parametrize("size", [1, 2])
def test_a_crashing_job_fails_alone(site: Site, size: int) -> None:
    site.add_fleet()
    project = site.project(settings="slots = 100")
    workers = [site.start(project) for _ in range(size)]
    site.wait_for_tool("crash")
    guilty = site.client.submit("crash", seconds=0.5, retries=3)
    healthy = [site.client.submit("work", name=str(it), seconds=3, retries=3) for it in range(10 * size)]

    def is_done() -> bool:
        for index, worker in enumerate(workers):
            if worker.process.poll() is not None:
                workers[index] = site.start(project, wait=False)
        return not list(site.client.jobs(state="open"))

    wait_until(is_done, 4 * WAIT_S)
    assert [job.status().state for job in healthy] == ["succeeded"] * len(healthy)
    with pytest.raises(errors.SnakepitError, match="lost 5 times"):
        guilty.result(WAIT_S)


@pytest.mark.parametrize("other_node", [1, 2])
def test_async_work_avoids_a_blocked_event_loop(site: Site, gate: Gate, other_node: int) -> None:
    site.add_fleet()
    project = site.project(settings="slots = 20")
    blocked = site.start(project, site.on_node(1))
    site.wait_for_tool("block_loop")
    client = site.connect("ann", 1)
    blocker = client.submit("block_loop", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    healthy = site.start(project, site.on_node(other_node))
    jobs = [client.submit("async_pid") for _ in range(12)]
    assert {(job.result(WAIT_S), job.status().attempt) for job in jobs} == {(healthy.pid, 1)}
    wait_until(lambda: client.call("async_pid", timeout_s=WAIT_S).value == healthy.pid)
    assert sum("is blocked" in (it["problem"] or "") for it in site.ask("worker", "ls")) == 1
    healthy.stop()
    assert client.submit("work", name="sync").result(WAIT_S) == blocked.pid
    gate.open()
    assert blocker.result(WAIT_S) == client.submit("async_pid").result(WAIT_S) == blocked.pid


def test_a_worker_with_a_stuck_function_serves_until_its_earlier_work_has_ended(
    site: Site, gate: Gate
) -> None:
    site.add_fleet("cancel_grace_ms=100")
    project = site.project()
    stuck = site.start(project, site.on_node(1))
    site.wait_for_tool("in_turn")
    bystander = site.client.submit("hold", name="bystander", gate=gate.path)
    wait_until(lambda: site.effects("begin", "bystander"))
    session = site.new_session()
    first = session.submit("in_turn", name="first", seconds=FOREVER_S, timeout_s=2)
    second = session.submit("in_turn", name="second")
    wait_until(lambda: any("exit" in (it["problem"] or "") for it in site.ask("worker", "ls")))
    assert site.client.submit("work", name="other").result(WAIT_S) == stuck.pid
    successor = site.start(project, site.on_node(2))
    assert (first.status().state, site.effects("begin", "second")) == ("running", [])
    gate.open()
    assert (bystander.result(WAIT_S), stuck.exit_code()) == (stuck.pid, 1)
    assert second.result(WAIT_S) == successor.pid
    assert "time limit" in first.status().reason


def test_worker_drain_ends_a_worker_after_its_work(site: Site, gate: Gate) -> None:
    site.add_fleet()
    worker = site.start(site.project())
    site.wait_for_tool("hold")
    job = site.client.submit("hold", name="long", gate=gate.path)
    wait_until(lambda: site.effects("begin"))
    [listed] = site.ask("worker", "ls")
    site.command("worker", "drain", listed["id"])
    wait_until(lambda: "draining and then exiting" in worker.log)
    gate.open()
    assert (job.result(WAIT_S), worker.exit_code()) == (worker.pid, 1)
