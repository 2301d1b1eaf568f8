"""Whichever method a workflow has called, a rerun without risks repeats no effect."""

import pytest

from snakepit import Job, Session, testing
from tests.jobs.nodes import running
from tests.support.waiting import wait_until
from tests.workflows import method_tools
from tests.workflows.method_tools import CALLS
from tests.workflows.shop import Shop


@pytest.fixture(scope="module")
def nodes():
    with running(1, method_tools, 1) as nodes:
        yield nodes


@pytest.fixture(params=["memory", "node"])
def shop(request, tmp_path):
    if request.param == "node":
        nodes = request.getfixturevalue("nodes")
        yield Shop(nodes.client, tmp_path, nodes)
    else:
        with testing.connect(method_tools) as client:
            yield Shop(client, tmp_path)


def cases(*kinds):
    """The in-memory client has no programs."""
    calls = [(kind, method) for kind in kinds for method in CALLS[kind]]
    found = [("node", *it) for it in calls] + [("memory", *it) for it in calls if it[1] != "Session.programs"]
    return pytest.mark.parametrize(("shop", "kind", "method"), found, indirect=["shop"])


def wait_until_stuck(shop, job):
    def is_stuck():
        if shop.nodes is None:
            shop.client.run_jobs()
        status = job.status()
        return status.has_ended or status.questions or status.reason.startswith("blocked")

    wait_until(is_stuck)


def after_outage(shop, method, kind, **options):
    shop.session["count"], shop.session["spare"], shop.session["log"] = 1, 1, ["a", "a"]
    shop.session.submit("noop", job_name="cancelled", delay_s=3600).cancel()
    (shop.folder / "down-ship").touch()
    job = shop.submit("handle", method, kind=kind, **options)
    wait_until_stuck(shop, job)
    return job


def rerun(shop, job):
    """Returns the risks that have prevented it."""
    found = shop.client.retry_jobs(
        session=shop.session, name=job.name, state=["failed", "waiting"], from_step="ship", skip_risky=True
    )
    wait_until_stuck(shop, job)
    return "; ".join(found.risks.get(job.id, []))


def test_every_method_is_classified():
    special = {*dir(dict), "__bool__"} - {*dir(object), "__class_getitem__"}
    methods = [(it.__name__, name) for it in (Session, Job) for name in dir(it)]
    public = [f"{owner}.{name}" for owner, name in methods if name in special or not name.startswith("_")]
    assert sorted(name for calls in CALLS.values() for name in calls) == sorted(public)


@cases("read", "harmless")
def test_a_rerun_without_risks_changes_nothing(shop, kind, method):
    def state():
        return dict(shop.session.items()), sorted(job.name for job in shop.session.jobs())

    job = after_outage(shop, method, kind)
    before = state()
    assert rerun(shop, job) == ""
    assert (state(), len(shop.tries("ship"))) == (before, 2)
    assert "ConnectionError" in job.status().reason


@cases("read")
def test_a_set_after_any_read_is_risky(shop, kind, method):
    assert rerun(shop, after_outage(shop, method, kind, then_set=True)).startswith("set (entry")


@cases("risky")
def test_every_other_effect_is_risky(shop, kind, method):
    risks = rerun(shop, after_outage(shop, method, kind))
    assert "has succeeded" in risks or "starts again" in risks
    assert "doesn't know" not in risks


def test_a_step_is_not_taken_for_the_request_with_its_name(shop):
    assert rerun(shop, after_outage(shop, "a", "own step")).startswith("result (entry")


@pytest.mark.parametrize("method", CALLS["refused"])
def test_the_remaining_methods_are_refused(nodes, tmp_path, method):
    job = after_outage(Shop(nodes.client, tmp_path, nodes), method, "refused")
    assert job.status().reason.startswith(("blocked", "the tool has raised Refused"))
