"""While versions differ, work reaches the code that accepts it, and follows that code's rules."""

from __future__ import annotations

import signal
from collections import Counter

import pytest

from snakepit import Client, errors
from tests.fleet.site import NEW_TOOLS, TOOLS, Site, Start, Worker
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes


def update(site: Site, start: Start, *, old: tuple[int, ...], new: int, slots: int = 4) -> Worker:
    """Start old workers and a new one on these nodes. Returns the new one, once every node knows them."""
    old_project, new_project = (site.project(it, f"slots = {slots}") for it in (TOOLS, NEW_TOOLS))
    for node in old:
        start(old_project, site.on_node(node))
    worker = start(new_project, site.on_node(new))

    def knows_all(client: Client) -> bool:
        nodes = {it.name: it.nodes for it in client.tools()}
        return bool(nodes.get("only_new")) and {*old} <= {*nodes["pid"]}

    for node in (1, 2, 3):
        client = site.connect("ann", node)
        wait_until(lambda client=client: knows_all(client))
    return worker


@pytest.mark.parametrize("new_node", [1, 2])
def test_only_repeatable_code_gets_retries(site: Site, start: Start, new_node: int) -> None:
    new = update(site, start, old=(1,), new=new_node)
    jobs = [site.client.submit("charge", name=str(number)) for number in range(20)]
    for job in jobs:
        with pytest.raises(errors.ToolError, match="declined"):
            job.result(WAIT_S)
    runs = [Counter(it.pid == new.pid for it in site.effects("pay", str(number))) for number in range(20)]
    assert all(it in ({False: 1}, {True: 3}) for it in runs), runs
    assert {False: 1} in runs
    assert {True: 3} in runs


def test_after_a_restart_old_code_leaves_jobs_to_new_code_that_is_still_reconnecting(site: Site) -> None:
    site.add_fleet()
    new = update(site, site.start, old=(1,), new=1)
    site.command("job", "pause")
    job = site.client.submit("paced", lang="de")
    new.signal(signal.SIGSTOP)
    site.cluster.kill(1)
    site.cluster.start(1)
    site.command("job", "resume")
    wait_until(lambda: job.status().has_ended or "may be reconnecting" in job.status().reason)
    new.signal(signal.SIGCONT)
    assert job.result(WAIT_S) == new.pid


def test_a_backlog_for_new_code_hides_no_other_job(site: Site, gate: Gate) -> None:
    site.add_fleet()
    new = update(site, site.start, old=(1, 2), new=3, slots=2)
    backlog = [site.client.submit("hold", name="long", gate=gate.path, label="new") for _ in range(60)]
    others = [site.client.submit("hold", name="short", gate="/") for _ in range(5)]
    assert new.pid not in {job.result(WAIT_S) for job in others}
    gate.open()
    assert {(job.result(WAIT_S), job.status().attempt) for job in backlog} == {(new.pid, 1)}


@pytest.mark.parametrize(("arguments", "detours_max"), [({"lang": "de"}, 0), ({"size": "large"}, 10)])
def test_old_code_hardly_uses_up_a_rate(site: Site, arguments: dict[str, str], detours_max: int) -> None:
    """The schemas reveal a new parameter, but only a try reveals a new type."""
    site.add_fleet()
    new = update(site, site.start, old=(1, 2), new=3)
    jobs = [site.client.submit("paced", **arguments) for _ in range(30)]
    assert {job.result(WAIT_S) for job in jobs} == {new.pid}
    assert sum(job.status().attempt - 1 for job in jobs) <= detours_max


def test_all_versions_keep_to_the_lowest_rate(site: Site) -> None:
    site.add_fleet()
    # A request that is already at the leader has the former rate, so the lower one connects first.
    update(site, site.start, old=(), new=3)
    old = site.start(site.project(), site.on_node(1))
    wait_until(lambda: site.client.call("pid").value == old.pid)
    jobs = [site.client.submit("slowed") for _ in range(3)]
    starts = [job.result(WAIT_S) for job in jobs]
    # The old rate would allow all three at once.
    assert max(starts) - min(starts) > 1


@pytest.mark.parametrize("new_node", [1, 2])
def test_a_call_finds_the_code_that_accepts_it(site: Site, start: Start, new_node: int) -> None:
    new = update(site, start, old=(1,), new=new_node)
    for node in (1, 2, 3):
        client, session = site.connect("ann", node), site.new_session(node)
        for _ in range(4):
            assert client.call("hold", name="call", gate="/", label="new").value == new.pid
            assert list(client.stream("count", session, to=2, label="new")) == [0, 1]
        with pytest.raises(errors.ToolError, match="font"):
            client.call("hold", name="never", gate="/", font="large")
        with pytest.raises(errors.ToolError, match="font"):
            list(client.stream("count", session, to=2, font="large"))
    assert len(site.effects("begin")) == 12
