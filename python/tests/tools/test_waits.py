"""The rules of `wait_for`, without a node."""

from __future__ import annotations

import pytest

from snakepit import Transaction, errors, step, testing
from tests.jobs import approval_tools
from tests.jobs.approval_tools import notes

DAY_S = 86400


@pytest.fixture
def client():
    with testing.connect(approval_tools) as client:
        yield client


@pytest.fixture
def session(client):
    return client.create_session("s")


def answer(session, principal, value):
    session.with_options(principal=principal)["approved"] = value


def test_the_first_value_of_a_matching_principal_is_the_answer(client, session, tmp_path):
    job = session.submit("review", outside=str(tmp_path))
    answer(session, "customer", "mine")
    answer(session, "staff-eve", None)
    assert client.run_jobs(advance_s=2 * DAY_S) == 1
    assert job.status().reason == "it waits for variable approved"
    answer(session, "customer", "mine")
    assert client.run_jobs() == 0
    for principal, value in [("staff-eve", "first"), ("staff-bob", "second"), ("customer", "mine")]:
        answer(session, principal, value)
    assert (job.result(), session["reviews"], notes(tmp_path)) == ("first", [1], ["notice", "refund"])


def test_an_earlier_answer_counts_until_it_is_deleted(session):
    answer(session, "", False)
    assert session.submit("strict", wait_s=-1).result() is False
    del session["approved"]
    answer(session, "", "new")
    assert session.submit("strict", wait_s=0).result() == "new"


@pytest.mark.parametrize("shared", [False, True])
def test_one_write_answers_a_repeated_wait_only_if_it_is_shared(shared):
    shipped = []

    def run(session: Transaction) -> None:
        for _ in range(3):
            session.wait_for("approved", timeout_s=60, shared=shared)
            shipped.append("order")

    with testing.connect([run]) as client:
        session = client.create_session("s")
        answer(session, "", True)
        job = session.submit("run", retries=3)
        if shared:
            job.result()
        else:
            with pytest.raises(errors.ToolError, match="already answered an earlier wait"):
                job.result()
        assert (len(shipped), job.status().attempt) == (3 if shared else 1, 1)


def test_a_timeout_returns_the_default_or_fails_the_job(client, session, tmp_path):
    lenient = session.submit("review", outside=str(tmp_path))
    strict = session.submit("strict", wait_s=5, retries=3)
    client.run_jobs(advance_s=3 * DAY_S)
    assert (lenient.result(), notes(tmp_path)) == (False, ["notice"])
    with pytest.raises(errors.ToolError, match="nobody set the variable approved within 5 s"):
        strict.result()
    assert strict.status().attempt == 2


def test_each_wait_of_a_loop_has_its_own_deadline(client, session, tmp_path):
    job = session.submit("remind", outside=str(tmp_path))
    client.run_jobs(advance_s=2.5 * DAY_S)
    session["paid"] = True
    job.result()
    assert notes(tmp_path) == ["reminder"] * 2


def test_catching_the_suspension_neither_skips_the_wait_nor_stores_a_step(client, session, tmp_path):
    job = session.submit("swallow", outside=str(tmp_path))
    client.run_jobs()
    answer(session, "", "yes")
    assert (job.result(), notes(tmp_path)) == ("sent yes", ["yes"])


def test_concurrent_steps_finish_before_the_job_is_suspended(client, session, tmp_path):
    job = session.submit("both", outside=str(tmp_path))
    for name in "ba":
        client.run_jobs()
        session[name] = name
    assert (job.result(), notes(tmp_path)) == (["a", "b"], ["slow"])


def test_a_gathered_suspension_is_no_approval(client, session, tmp_path):
    job = session.submit("careless", outside=str(tmp_path))
    client.run_jobs()
    assert (job.status().state, job.status().error, list(tmp_path.iterdir())) == ("waiting", None, [])


@pytest.mark.parametrize("pops_first", [False, True])
def test_a_wait_after_a_deletion_needs_a_newer_write(client, session, tmp_path, pops_first):
    if pops_first:
        answer(session, "staff-eve", "left over")
    job = session.submit("instalments", outside=str(tmp_path), pops_first=pops_first)
    for is_approved in (True, False, True):
        client.run_jobs()
        assert job.status().state == "waiting"
        # A double click is one answer.
        answer(session, "staff-eve", is_approved)
        answer(session, "staff-eve", is_approved)
    job.result()
    assert (notes(tmp_path), "approved" in session) == (["5", "5000"], pops_first)


def test_an_answer_that_arrives_during_the_attempt_counts_once():
    paid = []

    def run(session: Transaction) -> None:
        for amount in (5, 500):
            session.pop("approved", None)
            step(lambda: answer(outside, "", True), name="ask", each_call=False)()
            session.wait_for("approved", timeout_s=60)
            paid.append(amount)

    with testing.connect([run]) as client:
        outside = client.create_session("s")
        job = outside.submit("run")
        client.run_jobs()
        assert (job.status().state, paid) == ("waiting", [5])


@pytest.mark.parametrize(("before", "value"), [("please", False), ("please", True), (None, "false")])
def test_another_writer_does_not_turn_an_answer_into_text(session, tmp_path, before, value):
    answer(session, "customer", before)
    answer(session, "staff-eve", value)
    assert session.submit("review", outside=str(tmp_path)).result() == value


def test_cleanup_may_write_during_a_suspension_and_runs_no_error_handler(client, session, tmp_path):
    with pytest.raises(errors.ToolError, match="would repeat its writes"):
        session.submit("clean_up", outside=str(tmp_path)).result()
    assert (sorted(session), list(tmp_path.iterdir())) == (["shielded", "unlocked"], [])


@pytest.mark.parametrize("how", ["write", "submit", "task", "race"])
def test_nothing_is_written_after_a_swallowed_suspension(client, session, how):
    job = session.submit("pay_anyway", how=how)
    client.run_jobs()
    assert (job.status().state, list(session)) == ("waiting", [])


def test_a_rollback_is_no_approval(client, session, tmp_path):
    job = session.submit("review", outside=str(tmp_path))
    answer(session, "customer", True)
    session.with_options(principal="staff-eve").rollback("approved", 1)
    client.run_jobs()
    assert job.status().state == "waiting"


def test_mistakes_are_explained(client, session):
    with pytest.raises(errors.ToolError, match="works only in a job"):
        client.call("strict", session, wait_s=1)
    with pytest.raises(errors.ToolError, match="timeout_s is inf"):
        session.submit("strict", wait_s=float("inf")).result()


def test_the_stream_of_a_tool_with_running_max_is_a_job(client, session):
    [job_id] = client.stream("limited", session)
    assert client.job(job_id).status().state == "succeeded"
