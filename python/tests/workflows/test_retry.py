"""Retries and filters in the Python client, in memory and on a node."""

from datetime import UTC, datetime, timedelta

import pytest

from snakepit import testing
from snakepit.errors import Invalid, NotFound, Refused
from tests.jobs.nodes import running
from tests.workflows import shop_tools
from tests.workflows.shop import Shop


@pytest.fixture(scope="module")
def nodes():
    with running(1, shop_tools, 1) as nodes:
        yield nodes


@pytest.fixture(params=["memory", "node"])
def shop(request, tmp_path):
    if request.param == "node":
        nodes = request.getfixturevalue("nodes")
        yield Shop(nodes.client, tmp_path, nodes)
    else:
        with testing.connect(shop_tools) as client:
            yield Shop(client, tmp_path)


def names(jobs):
    return [job.name for job in jobs]


def test_a_retry_that_only_replays_names_from_step(shop):
    with shop.fault("down-ship"):
        job = shop.submit("with_status", "a")
    assert "--from" not in job.status().reason
    job.retry()
    assert shop.settle() == {"failed": 1}
    assert "--from" in job.status().reason
    job.retry(from_step="ship").result()
    assert (shop.session["a"], shop.done("charge"), shop.done("ship")) == ("shipped", ["a"], ["a"])
    assert len({key for *_, key in shop.tries("ship")}) == 1


@pytest.mark.parametrize("from_step", ["address", 3])
def test_a_succeeded_step_runs_again_with_a_new_key(shop, from_step):
    shop.session["packed"] = True
    with shop.fault("bug"):
        job = shop.submit("delivery", "a")
    assert job.result() == "nowhere"
    assert job.retry(from_step=from_step, force=True).result() == "home"
    assert shop.done("charge") == ["a"]
    assert len({key for *_, key in shop.tries("address")}) == 2
    for unknown in ("adress", 3, 999):
        with pytest.raises(NotFound, match="no step or entry"):
            job.retry(from_step=unknown)
    for invalid in ("", 0, True, shop_tools.address):
        with pytest.raises(Invalid):
            job.retry(from_step=invalid)


@pytest.mark.parametrize(("tool", "from_step"), [("fan_out", "send"), ("mixed_fan_out", "deliver")])
def test_a_rerun_of_a_failed_step_keeps_the_successes_beside_it(shop, tool, from_step):
    with shop.fault("down-ship"):
        job = shop.submit(tool, "a")
    job.retry(from_step=from_step).result()
    assert shop.done("charge") == shop.done("ship") == ["a"]


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_cut_withdraws_later_questions_and_stops(shop, is_stopped):
    with shop.fault("bug"):
        job = shop.submit("approval", "a")
    [old] = job.status().questions
    if is_stopped:
        job.stop()
        assert shop.settle() == {"waiting": 1}
    job.retry(from_step="address", force=True)
    shop.settle()
    [new] = job.status().questions
    assert (new.value, job.status().stopped) == ("home", False)
    staff = shop.session.with_options(principal="staff").job("a")
    with pytest.raises(Refused):
        staff.answer(old.id, True)
    staff.answer(new.id, True)
    assert job.result() == "home"


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_retry_skips_a_backoff_but_no_other_wait(shop, is_cancelled):
    with shop.fault("down-ship"):
        job = shop.submit("patient", "a")
        waiting = shop.submit("delivery", "b")
    if is_cancelled:
        job.cancel()
    job.retry()
    assert shop.settle() == {"succeeded": 1, "waiting": 1}
    with pytest.raises(Refused):
        waiting.retry()


def test_a_bulk_retry_finishes_children_and_then_their_parent(shop):
    with shop.fault("down-ship"):
        shop.submit("parent", "a")
        shop.settle()
        shop.session.job("a.1").retry()
    order = ["a.2", "a.1", "a"]
    assert names(shop.client.retry_jobs(session=shop.session, dry_run=True)) == order
    assert shop.settle() == {"failed": 3}
    assert names(shop.client.retry_jobs(session=shop.session)) == order
    assert shop.settle() == {"succeeded": 3}
    assert shop.done("charge") == sorted(order)


def test_a_parent_ignores_another_job_with_the_name_of_its_child(shop):
    with shop.fault("down-ship"):
        job = shop.submit("parent", "a")
    shop.session.job("a.2").retry()
    shop.submit("simple", "a.1", replace_job=True)
    shop.settle()
    job.retry()
    assert shop.settle() == {"succeeded": 2, "failed": 1}


def test_a_bulk_cancel_does_not_release_dependents(shop):
    shop.submit("delivery", "child")
    shop.submit("simple", "next", when_ended=["child"])
    shop.settle()
    with pytest.raises(Invalid, match="is empty"):
        shop.client.cancel_jobs(session=shop.session, name="")
    assert names(shop.client.cancel_jobs(session=shop.session)) == ["next", "child"]
    assert shop.done("charge") == ["child"]


def test_a_bulk_rerun_leaves_out_jobs_without_the_step(shop):
    with shop.fault("down-charge"):
        shop.submit("with_status", "early")
    with shop.fault("down-ship"):
        shop.submit("with_status", "late")
    with pytest.raises(NotFound, match="none of the matching jobs"):
        shop.client.retry_jobs(session=shop.session, from_step="shpi")
    assert names(shop.client.retry_jobs(session=shop.session, from_step="ship")) == ["late"]


def test_a_bulk_change_goes_on_after_a_failure_and_then_raises(shop):
    with shop.fault("down-ship"):
        waiting = shop.submit("delivery", "a")
        shop.submit("patient", "b")
    with pytest.raises(Refused, match="1 of the 2 selected jobs were changed") as raised:
        shop.client.retry_jobs(session=shop.session, state="waiting")
    assert raised.value.job_id == waiting.id


def test_filters_select_by_name_reason_and_time(shop):
    with shop.fault("down-ship"):
        failed = shop.submit("simple", "order[1]")
        shop.submit("delivery", "other")
    ended_at = failed.status().ended_at
    for filters, expected in [
        ({"name": "order[?]"}, ["order[1]"]),
        ({"name": "order"}, []),
        ({"reason": "connectionerror"}, ["order[1]"]),
        ({"name": "o*", "reason": "variable"}, ["other"]),
        ({"state": "failed", "since": ended_at}, ["order[1]"]),
        ({"state": "failed", "until": ended_at}, []),
        ({"since": datetime.now(UTC) + timedelta(hours=1)}, []),
    ]:
        assert names(shop.session.jobs(**filters, page_size=1)) == expected, filters
    for wrong in ({}, {"name": ""}, {"session": "", "state": "open"}, {"state": "failed"}):
        with pytest.raises(Invalid):
            shop.client.stop_jobs(**wrong)
    assert names(shop.client.stop_jobs(session=shop.session, name="o*")) == ["other"]
    shop.settle()
    assert shop.session["other"] == "stopped"
