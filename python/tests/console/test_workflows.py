"""An operator finds, answers and repairs workflows in a real browser."""

from __future__ import annotations

import getpass
import json
import os
import subprocess

import pytest
from playwright.sync_api import expect

from tests.console.finding import cell, column, console
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes


@pytest.fixture
def order(page, session):
    """A workflow that asks the staff. The browser is on its page."""
    job = session.submit("order", job_name="A17")
    wait_until(lambda: (status := job.status()).questions and status.state == "waiting")
    page.goto(f"/job?session={session.id}&name=A17")
    return job


def approve(session) -> None:
    job = session.with_options(principal="staff-eve").job("A17")
    wait_until(lambda: job.status().questions)
    job.answer(job.status().questions[0].id, True)
    wait_until(lambda: job.status().state == "succeeded")


def entry(page, operation: str):
    return page.locator("#journal tr").filter(has=column(page, "Operation").filter(has_text=operation))


def test_the_home_page_and_doctor_have_the_same_totals(page):
    with local_cluster(adapter="tests.console.tools") as cluster, cluster.connect() as client:
        session = client.create_session("shop")
        for tool in ["fail"] * 3 + ["diverges"] * 12 + ["order"]:
            session.submit(tool)
        session.submit("need", name="data")
        session.submit("confirm", text="?")
        wait_until(lambda: all(job.state in ("waiting", "failed") for job in client.jobs()))
        session["go"] = True
        page.goto(console(cluster))
        for tool, kind, number in [
            ("fail", "Failed in 24h", 3),
            ("All tools", "Failed in 24h", 4),
            ("diverges", "Blocked", 12),
            ("All tools", "Asking", 2),
        ]:
            expect(cell(page, tool, kind)).to_have_text(str(number))
            cell(page, tool, kind).get_by_role("link").click()
            expect(page.locator("#jobs tbody tr")).to_have_count(number)
            page.go_back()
        page.get_by_role("link", name="Jobs", exact=True).click()
        expect(cell(page, "diverges", "Blocked")).to_have_text("12")
        expect(cell(page, "diverges", "Waiting")).to_have_text("0")
        page.get_by_label("Reason").fill("ValueError")
        page.get_by_role("button", name="Filter").click()
        expect(column(page, "State")).to_have_text(["failed"] * 4)
        command = [os.environ["SNAKEPIT_BIN"], "doctor", "-o", "json", "--endpoints", cluster.endpoints[0]]
        checks = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)
    assert {(check["verdict"], check["found"].partition(", such as")[0]) for check in checks} >= {
        ("warn", "3 jobs of tool fail failed in the last 24 hours"),
        ("warn", "in total, 4 jobs of 2 tools failed in the last 24 hours"),
        ("warn", "12 jobs of tool diverges blocked"),
        ("ok", "in total, 2 jobs of 2 tools asking"),
    }


def test_schedules_are_listed_with_their_next_run(page, session):
    session.submit("fail", job_name="once", delay_s=3600)
    job = session.submit("fail", job_name="leap", cron="0 0 29 2 *")
    for address in ["/", "/schedules"]:
        page.goto(address)
        expect(column(page, "Schedule")).to_have_text(["leap"])
        due = f"{job.status().due_at.year}-02-29T00:00:00.000Z"
        expect(column(page, "Next run").locator("time")).to_have_attribute("datetime", due)


@pytest.mark.usefixtures("order")
def test_bars_show_concurrency_retries_and_waits(page):
    page.get_by_role("button", name="Pause page").click()
    expect(page.locator("main > section").first).to_have_text("waitingStopCancel")
    lanes = page.locator(".lane").evaluate_all(
        """lanes => lanes.map(lane => [...lane.querySelectorAll("rect")].map(
            bar => ({kind: bar.classList[0], ...bar.getBoundingClientRect().toJSON()})))"""
    )
    [lamp], [desk], credit, [question] = lanes
    assert desk["left"] < lamp["right"] <= question["left"] + 2
    assert [bar["kind"] for bar in credit] == ["failed", "waiting", "failed", "waiting", "failed"]
    assert (lamp["kind"], question["kind"]) == ("working", "waiting")


@pytest.mark.usefixtures("order")
def test_a_wait_is_no_result(page, session):
    expect(page.locator("#values")).not_to_contain_text("It returned")
    page.goto(f"/calls?session={session.id}")
    expect(column(page, "Outcome").first).to_have_text("suspended")
    column(page, "Call").first.get_by_role("link").click()
    expect(page.locator("#facts")).to_contain_text("Outcomesuspended")
    expect(page.locator("#arguments")).not_to_contain_text("It returned")


def test_the_local_user_answers_for_the_staff(page, order):
    expect(column(page, "Who may answer")).to_have_text("staff-*")
    page.get_by_role("link", name="Answer").click()
    page.get_by_role("button", name="Approve").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Not allowed")
    page.get_by_label("Answer as").fill("staff-bob")
    page.get_by_label("Answer as").press("Enter")
    expect(page.locator("#problem")).to_contain_text("the answer is empty")
    page.get_by_label("Answer as").fill("staff-zoë")
    page.get_by_role("button", name="Approve").dblclick()
    expect(page.locator("#journal")).to_contain_text("answered by staff-zoë")
    assert order.result() == "approved by staff-zoë"


def test_a_typed_answer_is_never_replaced_by_a_button(page, session):
    job = session.submit("confirm", text="Refund 40?\nThe order was late.")
    wait_until(lambda: job.status().questions)
    page.set_viewport_size({"width": 360, "height": 640})
    page.goto(f"/jobs?state=asking&session={session.id}")
    expect(column(page, "Question")).to_be_in_viewport()
    page.get_by_role("link", name="Answer").click()
    assert page.locator("pre").inner_text() == "Refund 40?\nThe order was late."
    page.get_by_label("Another answer").fill("only up to 20")
    page.get_by_role("button", name="Approve").click()
    expect(page.locator("#problem")).to_contain_text("two answers")
    page.get_by_label("Another answer").press("Enter")
    expect(entry(page, "ask")).to_contain_text('"only up to 20"')


def test_bidi_controls_are_shown_and_not_obeyed(page, session):
    job = session.submit("confirm", job_name="a\u202eb", text="pay \u202e0091\u202c\u200f")
    wait_until(lambda: job.status().questions)
    page.goto(f"/jobs?state=asking&session={session.id}")
    for link in ["confirm", "Answer", None]:
        expect(page.locator("main")).to_contain_text(r"pay \u202e0091\u202c\u200f")
        assert "\u202e" not in page.locator("main").inner_text()
        if link:
            page.get_by_role("link", name=link).first.click()
    page.get_by_label("Another answer").fill("too much")
    page.get_by_role("button", name="Send this answer").click()
    expect(entry(page, "ask")).to_contain_text('"too much"')


@pytest.mark.usefixtures("order")
def test_a_rerun_is_confirmed_by_its_dry_run(page, session):
    number = column(entry(page, "ask"), "Entry").inner_text()
    entry(page, "ask").get_by_role("link", name="Rerun from here").click()
    expect(column(page, "Operation")).to_have_text(["ask"])
    approve(session)
    page.get_by_role("button", name=f"Rerun from entry {number}").click()
    expect(page.locator("#problem")).to_contain_text("has made progress meanwhile")
    page.goto(f"/rerun?session={session.id}&name=A17&from={number}")
    expect(column(page, "Operation")).to_have_text(["ask", "step pay"])
    page.get_by_role("button", name=f"Rerun from entry {number}").click()
    expect(entry(page, f"cut from {number}")).to_contain_text(f"ordered by {getpass.getuser()}")
    expect(entry(page, "pay")).to_contain_text("dropped by a retry")
    expect(page.locator(".lane.dropped")).to_have_count(2)
    approve(session)
    assert session["payments"] == [40, 40]


def test_a_retry_asks_first_if_the_parent_has_moved_on(page, session):
    parent = session.submit("falls_back", job_name="order")
    wait_until(lambda: list(session.jobs(state="failed")))
    form = f"/retry?session={session.id}&name=card"
    page.goto(form)
    expect(column(page, "Risk")).to_have_count(0)
    session["packed"] = True
    parent.result()
    page.get_by_role("button", name="Retry the job", exact=True).click()
    expect(page.locator("#problem")).to_contain_text("was not retried")
    session["data"] = 7
    page.goto(form)
    expect(column(page, "Risk")).to_contain_text("moved on")
    page.get_by_role("button", name="Retry the job anyway").click()
    expect(page.locator("#state")).to_have_text("succeeded")


def test_a_retry_skips_a_backoff(page, session):
    session.submit("backs_off", job_name="load")
    page.goto(f"/job?session={session.id}&name=load")
    expect(entry(page, "load")).to_contain_text("try 2 is due")
    session["data"] = 7
    page.get_by_role("link", name="Retry").click()
    page.get_by_role("button", name="Retry the job").click()
    expect(page.locator("#state")).to_have_text("succeeded")


def test_a_stopped_workflow_cleans_up(page, session):
    session.submit("review", job_name="review")
    page.goto(f"/job?session={session.id}&name=review")
    expect(column(page, "Who may answer")).to_have_text("anybody, except the submitter ann")
    page.get_by_role("link", name="Stop").click()
    page.get_by_role("button", name="Stop the job").click()
    expect(page.locator("#state")).to_contain_text("cancelled")
    expect(page.locator("#values")).not_to_contain_text("It returned")
    assert session["cleaned"]
