"""Sessions take turns, even if one principal submits all their jobs."""

from __future__ import annotations

from tests.jobs import tools
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S


@needs_nodes
def test_a_backlog_does_not_hold_up_another_session() -> None:
    with running(1, tools, 1, {}) as nodes:
        client = nodes.client
        client.pause_jobs()
        busy = client.create_session("busy")
        jobs = [busy.submit("echo", text="backlog") for _ in range(50)]
        jobs.append(client.create_session("quiet").submit("echo", text="urgent"))
        client.resume_jobs()
        for job in jobs:
            job.result(WAIT_S)
        starts = [event.session_id for event in client.log(events=["JobStarted"])]
        assert starts.index("quiet") < 5, starts
