"""The gauge that an autoscaler follows counts the work that more workers could start, also from zero."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

from tests.fleet.site import TOOLS, Site
from tests.support.real_nodes import metric, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes

LIMITED_TOOLS = f"""{TOOLS}

@durable(running_max=2)
def scarce(gate: str) -> int:
    return hold("scarce", gate)


@durable(rate="1/h")
def hourly() -> None:
    record("end", "hourly")
"""


def expect(site: Site, slots: int) -> None:
    """Wait until the three nodes report this number."""
    wait_until(lambda: metric(site.cluster, "snakepit_pool_slots_wanted", 'pool="shop"') == 3 * slots)


def test_a_fleet_wants_slots_only_for_work_that_may_start(site: Site, gate: Gate) -> None:
    site.add_fleet()
    client, project = site.client, site.project(LIMITED_TOOLS)
    # No worker has reported the tools yet.
    first = [client.submit("work", name="first", pool=pool) for pool in ("shop", "shop", "", "missing")]
    expect(site, 3)
    worker = site.start(project)
    site.wait_for_tool("scarce")
    for job in first[:3]:
        job.result(WAIT_S)
    expect(site, 0)
    worker.stop()

    for _ in range(10):
        client.submit("scarce", gate=gate.path)
        client.submit("hourly")
    expect(site, 2 + 1)
    with contextlib.ExitStack() as paused:
        site.command("job", "pause")
        paused.callback(site.command, "job", "resume")
        expect(site, 0)
    site.start(project)
    wait_until(lambda: len(site.effects("begin", "scarce")) == 2 and site.effects("end", "hourly"))
    expect(site, 2)

    # Two of these calls run, and three are queued.
    with ThreadPoolExecutor(5) as threads:
        calls = [threads.submit(client.call, "hold", name="call", gate=gate.path) for _ in range(5)]
        try:
            expect(site, 2 + 5)
        finally:
            gate.open()
        for call in calls:
            call.result()
    expect(site, 0)
