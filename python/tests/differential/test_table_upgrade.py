"""No stored step runs again because its table reads differently than in 0.9.0."""

import contextlib
from pathlib import Path
from types import ModuleType

from tests.differential.table_programs import ID
from tests.differential.test_releases import ROOT, extract
from tests.jobs.nodes import Nodes, state_at_end, wait_for_state
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

ROUNDED = str(int(float(ID)))


@needs_nodes
def test_open_jobs_keep_their_steps(tmp_path: Path) -> None:
    extract("913a022b", tmp_path)
    with contextlib.ExitStack() as stack:
        nodes = Nodes(1, stack, {})
        client = nodes.client

        def deploy(root: Path) -> str:
            paths = f"{root}/python/src:{Path(__file__).parent}"
            package = f"{root}/python/src/snakepit/__init__.py"
            nodes.put_pool("main", ModuleType("table_programs"), 1, env={"PYTHONPATH": paths})
            wait_until(lambda: len(list(client.workers())) == 1 and client.call("package").value == package)
            return package

        earlier, session = deploy(tmp_path), client.create_session("s")
        misread, right = ({"user": [user, None]} for user in (ID, 7))
        jobs = [session.submit("job_with_argument", users=misread), session.submit("job_with_result")]
        blocked = session.submit("workflow_with_argument", users=misread)
        unchanged = session.submit("workflow_with_argument", users=right)
        with_result = session.submit("workflow_with_result")
        assert list(map(state_at_end, jobs)) == ["failed"] * 2
        for job in (blocked, unchanged, with_result):
            wait_for_state(job, "waiting")

        today = deploy(ROOT)
        new = session.submit("job_with_argument", users=misread)
        assert state_at_end(new) == "failed"
        session["go"] = True
        for job in [*(it.retry() for it in jobs), with_result]:
            assert job.result(WAIT_S) == [ROUNDED, earlier]
            assert "warning: a table in" in job.status().reason
            assert "column 'user'" in job.status().reason
        assert unchanged.result(WAIT_S) == ["7", earlier]
        # The retry must not take its own steps for those of an earlier release.
        assert new.retry().result(WAIT_S) == [str(ID), today]
        assert not unchanged.status().reason + new.status().reason

        wait_until(lambda: "blocked" in blocked.status().reason)
        assert "now read exactly, which 0.9.0 and earlier didn't do: column 'user'" in blocked.status().reason
        assert blocked.retry(from_step="pay").result(WAIT_S) == [str(ID), today]
