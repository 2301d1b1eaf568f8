"""The journal of a sealed workflow is encrypted, so a removal can't see which jobs the workflow has read."""

from __future__ import annotations

from tests.jobs.nodes import pool_of
from tests.removal import job_tools
from tests.removal.job_tools import DAY_S
from tests.removal.sites import Site
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, eventually, wait_until

pytestmark = needs_nodes


def test_a_sealed_workflow_keeps_the_jobs_that_it_may_have_read(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("mail", pool_of(job_tools, 1))
        earlier = eventually(lambda: client.submit("mail", to="ann", job_name="earlier"))
        earlier.result(WAIT_S)
        session = client.create_session("sealed:ann", subject="ann", ttl_s=30 * DAY_S)
        reader = session.submit("follow_up", job_id=earlier.id)
        wait_until(lambda: reader.status().state == "waiting")
        client.submit("mail", to="bob").result(WAIT_S)
    [old] = site.stop()
    site.clock.advance(8 * DAY_S)
    removal = site.restore("new", old, *site.cut(days=7))["removal"]
    site.json("log", "verify", "--rewrite-of", old)
    with site.connect() as client:
        client.resume_jobs()
        assert client.job(reader.id).result(WAIT_S) == "ann"
    kept = removal["kept"]["finished_jobs"]
    assert (removal["removed"]["jobs"], kept["sealed_reads"]) == (1, [earlier.id])
