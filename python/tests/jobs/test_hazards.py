"""The hazards of jobs, on a real node. The tests in `tools` have the rules."""

from __future__ import annotations

from tests.jobs import hazard_tools
from tests.jobs.nodes import running, state_at_end
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


def test_an_unused_result_is_logged_with_and_without_a_session() -> None:
    with running(1, hazard_tools, 1) as nodes:
        nodes.client.create_session("s").submit("changes_key").result()
        nodes.client.submit("moves").result()
        wait_until(lambda: nodes.command("worker", "logs").count("@workflow") == 2)


def test_each_concurrent_assignment_counts_or_fails_and_can_be_retried() -> None:
    with running(1, hazard_tools, 4) as nodes:
        session = nodes.client.create_session("s")
        session["credit"] = 0
        jobs = [session.submit(tool, retries=3) for tool in ("credit", "credit_in_workflow") * 10]
        failed = [job for job in jobs if state_at_end(job) == "failed"]
        assert session["credit"] == len(jobs) - len(failed)
        for job in failed:
            assert job.status().attempt == 1
            job.retry(force=True).result(WAIT_S)
        assert session["credit"] == len(jobs)


def test_a_wait_that_would_repeat_a_write_fails_the_job() -> None:
    with running(1, hazard_tools, 1) as nodes:
        job = nodes.client.create_session("s").submit("writes", retries=3)
        assert (state_at_end(job), job.status().attempt) == ("failed", 1)
        assert "is no @workflow" in nodes.command("job", "show", job.id)
