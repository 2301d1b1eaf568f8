"""Stops and watches in a cluster whose leader dies."""

from __future__ import annotations

from pathlib import Path

from tests.client import turn_tools
from tests.jobs.nodes import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, wait_until

pytestmark = needs_nodes


def test_a_stop_reaches_its_worker_through_another_node_after_a_failover(tmp_path: Path) -> None:
    with running(3, turn_tools, 1, cancel_grace_ms=FOREVER_MS) as nodes:
        wait_until(lambda: nodes.try_transfer(1))
        nodes.run_jobs_only_on(2)
        session = nodes.client.create_session("chat")
        job = session.submit("answer", folder=str(tmp_path))
        wait_until((tmp_path / "waits").exists)
        with session.watch("chat", jobs=True) as watch, nodes.connect_without(2) as other:
            assert next(watch).job.state == "running"
            nodes.cluster.kill(1)
            assert other.job(job.id).stop()
            asked, chat, ended = (next(watch) for _ in range(3))
        assert (asked.job.stopped, chat.value, ended.job.state) == (True, ["question", "ab"], "succeeded")
        assert job.result(WAIT_S) == "ab"
        nodes.start(1)
