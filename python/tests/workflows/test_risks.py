"""The risks of retries. The node and the in-memory client must agree on each."""

import pytest

from snakepit import testing
from snakepit.errors import Invalid, Refused, ToolError
from tests.jobs.nodes import running
from tests.support.waiting import WAIT_S, wait_until
from tests.workflows import family_tools
from tests.workflows.shop import Shop

SHIP = ["ship"]
CHARGE = ["charge"]
CHILD = ["child", SHIP]
DETACHED = ["detached", SHIP]


@pytest.fixture(scope="module")
def nodes():
    with running(1, family_tools, 1) as nodes:
        yield nodes


@pytest.fixture(params=["memory", "node"])
def shop(request, tmp_path):
    if request.param == "node":
        nodes = request.getfixturevalue("nodes")
        yield Shop(nodes.client, tmp_path, nodes, is_sealed=True)
    else:
        with testing.connect(family_tools) as client:
            yield Shop(client, tmp_path)


def after_outage(shop, program):
    with shop.fault("down-ship"):
        return shop.submit("family", "a", program=program)


def risks(shop, **options):
    plan = shop.client.retry_jobs(session=shop.session, dry_run=True, **options)
    suffix = f"@{shop.session.id}"
    return {job.removesuffix(suffix): "; ".join(it).replace(suffix, "") for job, it in plan.risks.items()}


@pytest.mark.parametrize(
    ("program", "skipped"),
    [
        (["child", CHILD], []),
        (["join", SHIP, SHIP], []),
        (DETACHED, []),
        (["seq", DETACHED, SHIP], []),
        (["seq", ["fallback", CHILD], CHILD], ["a.0.0.0"]),
        (["seq", ["fallback", CHILD], ["sleep"]], ["a.0.0.0"]),
        (["fallback", ["child", CHILD]], ["a.0.0", "a.0.0.0"]),
        (["fallback", ["fan_out", SHIP, SHIP]], ["a.0.0", "a.0.1"]),
        (["fallback", ["seq", ["child", DETACHED], SHIP]], ["a.0.0.0.0"]),
        (["saga", CHILD], ["a.0.0"]),
        (["finally", CHILD], ["a.0.0"]),
        (["seq", ["fallback", CHILD], ["restart"]], ["a.0.0.0"]),
    ],
    ids=str,
)
def test_a_child_is_skipped_once_a_workflow_above_it_has_moved_on(shop, program, skipped):
    after_outage(shop, program)
    assert sorted(risks(shop)) == skipped
    retried = shop.client.retry_jobs(session=shop.session, skip_risky=True)
    assert sorted(job.name for job in retried.skipped) == skipped
    shop.settle()
    assert {job.name for job in shop.session.jobs(state="failed")} - {"a"} == set(skipped)


@pytest.mark.parametrize("kind", ["inspect", "cancel", "assume"])
def test_a_parent_can_move_on_without_catching_an_error(shop, kind):
    parent = after_outage(shop, [kind, SHIP])
    if shop.nodes is None:
        shop.client.run_jobs(advance_s=1)
    wait_until(lambda: parent.status().has_ended)
    assert "moved on" in risks(shop, state=["failed", "cancelled"])["a.0"]


@pytest.mark.parametrize("kind", ["inspect", "cancel"])
def test_a_job_name_that_looks_like_a_secret_is_still_recognized(shop, kind):
    with shop.fault("down-ship"):
        parent = shop.submit("family", "buy-token:order-1742", program=[kind, SHIP])
        wait_until(lambda: shop.settle() and parent.status().has_ended)
    assert "moved on" in risks(shop, state=["failed", "cancelled"])["buy-token:order-1742.0"]


def test_a_serial_job_and_its_children_are_superseded_once_a_later_one_has_begun(shop):
    with shop.fault("down-ship"):
        for name in "ab":
            shop.submit("in_order", name, program=CHILD)
        wait_until(lambda: shop.settle() == {"failed": 4})
    shop.submit("family", "unordered", program=CHARGE)
    shop.submit("in_order", "not-due", program=CHARGE, delay_s=3600)
    of_parent = "the job b may have superseded it"
    of_child = "its parent a may have been superseded by later work"
    expected = {
        "a": f"its child a.0 would have to run again, which is risky ({of_child}); {of_parent}",
        "a.0": of_child,
    }
    assert risks(shop) == expected
    with shop.fault("down-ship"):
        shop.session.job("b").retry()
        wait_until(lambda: shop.settle()["failed"] == 4)
        assert risks(shop) == expected
        # What b has recorded may be outdated now.
        shop.client.pause_jobs()
        for name in ("a.0", "a"):
            shop.session.job(name).retry(force=True)
        shop.client.resume_jobs()
        wait_until(lambda: shop.settle()["failed"] == 4)
    assert sorted(risks(shop)) == ["a", "a.0", "b", "b.0"]


def test_serial_jobs_that_were_cancelled_before_their_turn_are_retried_in_order(shop):
    shop.client.pause_jobs()
    jobs = [shop.submit("in_order", name, program=CHARGE) for name in "cab"]
    for job in jobs:
        job.cancel()
    jobs[1].retry(skip_risky=True)
    found = risks(shop, state="cancelled")
    shop.client.resume_jobs()
    assert found == {"c": "the job a may have superseded it"}


def test_a_job_that_has_started_is_risky_unless_it_is_repeatable(shop):
    with shop.fault("down-ship"):
        shop.submit("pay_both", "plain")
        shop.submit("pay_both", "declared", idempotent=True)
    shop.submit("pay_both", "unstarted", delay_s=3600).cancel()
    shop.client.pause_jobs()
    shop.session.job("plain").retry(force=True).cancel()
    shop.client.resume_jobs()
    found = risks(shop, state=["failed", "cancelled"])
    assert found == {"plain": "it has started, and isn't declared safe to repeat"}


def test_a_parent_can_move_on_after_a_signal(shop):
    parent = after_outage(shop, ["seq", DETACHED, ["signal"], CHARGE])
    assert risks(shop) == {}
    shop.session["packed"] = True
    parent.result(WAIT_S)
    assert "moved on" in risks(shop)["a.0.0"]


@pytest.mark.parametrize("force", [{"force": True}, {"skip_risky": False}], ids=str)
def test_a_risky_retry_needs_force(shop, force):
    after_outage(shop, ["fallback", CHILD])
    child = shop.session.job("a.0.0")
    for options in ({}, {"skip_risky": True}):
        with pytest.raises(Refused, match=r"its parent a@\S+ has seen its outcome"):
            child.retry(**options)
    with pytest.raises(Invalid, match="contradicts"):
        child.retry(force=True, skip_risky=True)
    assert child.status().state == "failed"
    child.retry(**force).result(WAIT_S)


def test_a_bulk_retry_raises_after_skipping_a_risky_job(shop):
    with shop.fault("down-ship"):
        risky = shop.submit("pay_both", "plain")
        safe = shop.submit("family", "safe", program=SHIP)
    with pytest.raises(Refused, match="1 of the 2 selected jobs were changed") as raised:
        shop.client.retry_jobs(session=shop.session)
    safe.result(WAIT_S)
    assert (raised.value.job_id, shop.done("charge")) == (risky.id, ["plain"])


def test_a_parent_that_is_cancelled_or_replaced_needs_no_child(shop):
    after_outage(shop, ["seq", DETACHED, ["sleep"]]).cancel()
    assert risks(shop) == {"a.0.0": "its parent a was cancelled"}
    shop.submit("family", "a", program=CHARGE, replace_job=True)
    assert risks(shop) == {"a.0.0": "its parent a no longer exists"}


def test_an_open_child_is_named_once_its_parent_has_given_up(shop):
    parent = after_outage(shop, ["seq", ["detached", ["seq", CHARGE, ["sleep"]]], ["sleep"]])
    assert "parent" not in risks(shop, state="waiting", from_step="charge")["a.0.0"]
    parent.cancel()
    assert "its parent a was cancelled" in risks(shop, state="waiting", from_step="charge")["a.0.0"]


def test_a_parent_in_another_session_counts_even_after_its_deletion(shop):
    other = Shop(shop.client, shop.folder, shop.nodes)
    (shop.folder / "other-session").write_text(shop.session.id)
    with shop.fault("down-ship"):
        parent = other.submit("family", "a", program=["fallback", ["remote", SHIP]])
        if shop.nodes is None:
            shop.client.run_jobs(advance_s=60)
        parent.result(WAIT_S)
    assert risks(shop) == {"a.0.0": f"its parent {parent.id} has seen its outcome, and moved on"}
    other.session.delete_session()
    assert risks(shop) == {"a.0.0": f"its parent {parent.id} no longer exists"}


def test_a_job_that_is_no_workflow_does_not_hold_back_its_follow_ups(shop):
    with shop.fault("down-ship"):
        shop.submit("launcher", "a")
    shop.submit("family", "a", program=CHARGE, replace_job=True)
    shop.session.job("a.0").retry(skip_risky=True).result(WAIT_S)


@pytest.mark.parametrize(
    ("program", "risk"),
    [
        (["status", SHIP], None),
        (["seq", ["fallback", SHIP], ["credit"]], "set (entry 6) has succeeded"),
        (["seq", ["credit"], ["status", SHIP]], "set (entry 5) has succeeded"),
        (["seq", ["fallback", SHIP], DETACHED], "its child a.1.0 may have had an effect"),
        (["saga", SHIP], "undo (entry 3) has succeeded"),
        (["seq", ["fallback", SHIP], ["sleep"]], "the timer (entry 5) starts again"),
        (["seq", ["fallback", SHIP], ["signal"]], "the wait for a signal (entry 5) starts again"),
        (["seq", ["fallback", SHIP], ["child", ["sleep"]]], "its child a.1.0 stays open"),
        (["seq", ["fallback", SHIP], ["child", CHARGE]], "its child a.1.0 has succeeded"),
        (["seq", ["fallback", SHIP], ["child", ["seq", CHARGE, SHIP]]], "a.1.0 has done part of its work"),
    ],
    ids=str,
)
def test_a_rerun_names_what_it_drops(shop, program, risk):
    after_outage(shop, program)
    found = risks(shop, name="a", state=["failed", "waiting", "succeeded"], from_step="ship")
    assert risk in found["a"] if risk else not found


def test_a_rerun_names_a_signal_that_may_have_approved_an_earlier_result(shop):
    shop.session["packed"] = True
    after_outage(shop, ["seq", CHARGE, ["seq", ["signal"], SHIP]])
    assert risks(shop, from_step="charge")["a"].endswith("the earlier signal (entry 3) is delivered again")


def test_a_child_belongs_to_a_rerun_only_once_that_has_submitted_it_again(shop):
    parent = after_outage(shop, ["seq", CHARGE, DETACHED])
    with shop.fault("down-charge"):
        parent.retry(from_step="charge", force=True)
    assert risks(shop) == {"a.1.0": "its parent a was rerun without it"}
    parent.retry().result(WAIT_S)
    assert risks(shop) == {}


def test_a_reason_names_the_step_whose_exception_has_ended_the_workflow(shop):
    with shop.fault("down-mail"), shop.fault("down-ship"):
        wrapping = shop.submit("wrapping", "b")
    assert wrapping.status().reason.endswith("raised RuntimeError (step hang)")
    wrapping.retry()
    shop.settle()
    assert wrapping.status().reason.endswith("raised ConnectionError")

    job = after_outage(shop, ["saga", SHIP])
    assert job.status().reason.endswith("raised ConnectionError (step ship)")
    job.retry()
    shop.settle()
    assert "ConnectionError, and the retry has only replayed its journal (step ship)" in job.status().reason


def test_a_plain_retry_renews_an_expired_timeout(nodes, tmp_path):
    shop = Shop(nodes.client, tmp_path, nodes)
    with shop.fault("slow"):
        job = shop.submit("impatient", "a")
        wait_until(lambda: job.status().state == "failed")
    assert [it["name"] for it in shop.json("retry a --dry-run")["repeats"]] == ["hang"]
    job.retry(skip_risky=True).result(WAIT_S)
    assert shop.done("charge") == shop.done("ship") == ["a"]


def test_a_workflow_cannot_submit_for_another_principal(tmp_path):
    with testing.connect(family_tools) as client:
        shop = Shop(client, tmp_path)
        with pytest.raises(ToolError, match="jobs act for its own principal"):
            shop.submit("on_behalf", "b").result()
        assert "bill" not in [job.name for job in shop.session.jobs()]
