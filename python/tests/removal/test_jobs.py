"""A removal takes single jobs out of a shared session, and single calls out of a shared batch."""

from __future__ import annotations

import dataclasses

import pytest

from snakepit import errors
from snakepit.verify import _receipt
from snakepit.verify._fault import Fault
from tests.jobs.nodes import pool_of, state_at_end
from tests.markers.compressed import in_files, mark
from tests.removal import job_tools
from tests.removal.job_tools import DAY_S
from tests.removal.sites import Site
from tests.removal.test_readers import get, verified
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

GONE = {"finished", "failed", "workflow", "name", "response"}


@pytest.mark.timeout(300)
def test_finished_jobs_are_gone_and_open_ones_finish_once(site: Site) -> None:
    outbox = site.folder / "outbox"
    site.found("old")
    with site.connect() as client:
        client.put_pool(
            "mail", pool_of(job_tools, 1) | {"concurrency": "thread", "slots": 4, "journal": "full"}
        )
        client.call_with("mail", {"to": mark("response")}, idempotency_key="once")
        finished, delayed = [], []
        for number in range(100):
            finished.append(client.submit("mail", to=mark("finished")))
            if number % 10 == 0:
                delayed.append(client.submit("mail", to=str(number), outbox=str(outbox), delay_s=DAY_S).id)
        finished.append(client.submit("campaign", to=mark("workflow"), job_name=mark("name")))
        assert all(job.result(WAIT_S) for job in finished)
        assert state_at_end(client.submit("bounce", to=mark("failed"))) == "failed"
        sleeper = client.submit("campaign", to=mark("kept"), outbox=str(outbox), days=1)
        # It is also `waiting` for its child, before its sleep has begun.
        wait_until(lambda: "waits for a timer" in sleeper.status().reason)
    [old] = site.stop()
    assert in_files(GONE, old) == GONE
    early = site.json("restore", old, *site.cut(), "--dry-run")["removal"]
    assert (early["removed"]["jobs"], early["kept"]["finished_jobs"]["recent"]) == (0, 104)

    site.clock.advance(8 * DAY_S)
    output = site.text("restore", old, *site.cut(days=7), "--dry-run")
    assert "of 103 finished jobs" in output
    assert "kept 1 finished job" in output
    site.restore("new", old, *site.cut(days=7))
    site.json("log", "verify", "--rewrite-of", old)
    session = sleeper.id.partition("@")[2]
    assert "EventRemoved" in get(site, f"/log?session={session}")
    site.grow("new")
    with site.connect() as client:
        assert len(list(client.jobs())) == len(delayed) + 2
        with pytest.raises(errors.NotFound):
            client.job(finished[0].id).status()
        client.resume_jobs()
        results = [client.job(it).result(WAIT_S) for it in (*delayed, sleeper.id)]
        assert sorted(outbox.read_text().split()) == sorted(results)
    assert "was removed" in site.text("job", "show", finished[0].id, code=1)
    site.json("log", "verify")
    site.run("log", "diff", 1, site.json("log", "checkpoint")["size"])
    for file, options in {"whole.jsonl": [], "receipt.jsonl": ["--session", session]}.items():
        site.json("log", "export", "--out", file, *options)
        assert verified(site, file)["removals"]
        site.run("log", "verify", file, "--key", site.key)
    with (site.folder / "receipt.jsonl").open("rb") as receipt:
        statement = _receipt.verify(receipt, [], {}).statement
        receipt.seek(0)
        receipt.readline()
        with pytest.raises(Fault, match="no record of a removal"):
            _receipt._check_events(receipt, dataclasses.replace(statement, removals=()), None)
    site.json("backup", "backup")
    assert in_files({*GONE, "kept"}, *site.stop(), site.folder / "backup") == {"kept"}


def test_removing_one_customer_keeps_the_call_records_of_another(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("mail", pool_of(job_tools, 1) | {"journal": "outcome"})
        ann, bob = client.create_session("ann"), client.create_session("bob")
        for number in range(44):
            client.call_with("mail", {"to": ""}, ann if number % 11 == 5 else bob)
        wait_until(lambda: len(site.json("calls", "--limit", 0)) == 44)
        ann.delete_session()
    [old] = site.stop()
    assert site.restore("new", old, "--remove-session", "ann")["removal"]["record"]["calls"] > 0
    assert [len(site.json("calls", "--session", it, "--limit", 0)) for it in ("ann", "bob")] == [0, 40]
    assert "apart from the removed call records" in site.text("log", "verify", "--rewrite-of", old)
    site.json("log", "export", "--out", "whole.jsonl")
    assert verified(site, "whole.jsonl")["removals"][0]["calls"] > 0


def test_a_workflow_keeps_the_existing_job_that_its_submit_has_found(site: Site) -> None:
    site.found("old")
    with site.connect() as client:
        client.put_pool("mail", pool_of(job_tools, 1))
        for to in ("ann", "bob"):
            client.submit("mail", to=to, job_name=f"welcome-{to}").result(WAIT_S)
        greeting = client.create_session("ann", ttl_s=30 * DAY_S).submit("greet", to="ann")
        wait_until(lambda: greeting.status().state == "waiting")
    [old] = site.stop()
    site.clock.advance(8 * DAY_S)
    assert site.restore("new", old, *site.cut(days=7))["removal"]["removed"]["jobs"] == 1
    with site.connect() as client:
        client.resume_jobs()
        assert client.job(greeting.id).result(WAIT_S) == "ann"
