"""Tests of the pages for jobs and calls, in a real browser and with real nodes."""

from __future__ import annotations

import getpass
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
from playwright.sync_api import expect

from snakepit import ToolError
from tests.console.finding import cell, column
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes


def test_a_running_job_is_watched_and_cancelled(page, session):
    job = session.submit("work", job_name="slow")
    page.goto(f"/session?id={session.id}")
    expect(cell(page, "slow", "State")).to_have_text("running")
    page.get_by_role("link", name="slow").click()
    expect(page.locator("#values")).to_contain_text('Progress:\n"begun"')
    page.get_by_role("link", name="Cancel").click()
    assert job.status().state == "running"
    page.get_by_role("button", name="Cancel the job").click()
    expect(column(page, "Outcome")).to_have_text(["cancelled"])
    assert job.status().state == "cancelled"
    assert page.goto(f"/cancel?session={session.id}&name=slow").status == 409
    page.goto(f"/session?id={session.id}")
    expect(page.locator("#jobs")).to_be_empty()


def test_a_failed_job_shows_its_attempts_and_is_retried_once(page, session):
    job = session.submit("need", job_name="load", retries=1, retry_delay_s=0.001, name="data")
    with pytest.raises(ToolError):
        job.result()
    page.goto(f"/jobs?session={session.id}")
    page.get_by_label("State").select_option("failed")
    page.get_by_role("button", name="Filter").click()
    expect(cell(page, "load", "Reason")).to_contain_text("ValueError")
    expect(cell(page, "load", "Attempts")).to_have_text("2")
    page.get_by_role("link", name="load").click()
    expect(column(page, "Attempt")).to_have_text(["2", "1"])
    expect(column(page, "Reason")).to_contain_text(["<b>data</b> is missing"] * 2)
    session["data"] = 7
    page.get_by_role("link", name="Retry").click()
    second = page.context.new_page()
    second.goto(page.url)
    page.get_by_role("button", name="Retry the job").click()
    expect(page.locator("#values")).to_contain_text("It returned:\n7")
    expect(page.locator("#facts")).to_contain_text(f"Runs as{getpass.getuser()}")
    expect(column(page, "Earlier call")).to_have_count(2)
    second.get_by_role("button", name="Retry the job").click()
    expect(second.locator("#problem")).to_contain_text("was submitted again meanwhile")


def test_a_waiting_job_shows_its_variable_and_its_steps(page, session):
    session.submit("approve", job_name="refund", name="<b>ok</b>")
    page.goto(f"/job?session={session.id}&name=refund")
    expect(page.locator("#facts")).to_contain_text("waits for variable <b>ok</b> from staff-*")
    session.with_options(principal="staff-eve")["<b>ok</b>"] = True
    expect(column(page, "Step")).to_have_text(["wait_for", "wait_for answered"])
    expect(column(page, "Result")).to_contain_text(["<b>ok</b>", "staff-eve"])


def test_a_value_leads_to_the_attempt_the_job_and_its_submit(page, session):
    session.submit("step", job_name="first", rate=0.5).result()
    page.goto(f"/variable?session={session.id}&name=loss")
    expect(column(page, "Arguments")).to_have_text(["rate=0.5"])
    cell(page, "1", "Through").get_by_role("link").first.click()
    expect(page.locator("#facts")).to_contain_text("Callerann")
    expect(page.locator("#facts")).to_contain_text("first, attempt 1")
    expect(column(page, "Event")).to_have_text(["VariableRegistered"])
    page.get_by_role("link", name="submission").click()
    expect(column(page, "Event")).to_have_text(["JobSubmitted"])
    column(page, "Change").get_by_role("link").click()
    expect(page.locator("pre")).to_contain_text(['"rate": 0.5', '"loss": 0.5'])


def test_names_and_arguments_of_jobs_stay_text(page, client):
    evil = "../<script>alert(1)</script>\"'&name=x#ä"
    session = client.create_session(f"a@{evil}").with_options(principal=evil)
    job = session.submit("need", job_name=evil, delay_s=3600, name=evil)
    page.goto(f"/jobs?{urlencode({'session': session.id})}")
    assert page.locator("script").count() == 1
    column(page, "Action").get_by_role("link").click()
    page.get_by_role("button", name="Cancel the job").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(evil)
    expect(page.locator("pre")).to_contain_text(["<script>alert(1)</script>"] * 2)
    assert page.locator("script").count() == 1
    assert job.status().state == "cancelled"


def test_calls_are_listed_while_they_run_and_afterwards(page, client, session):
    for _ in range(50):
        client.call("step", session, rate=0.0)
    page.goto(f"/calls?session={session.id}")
    now, ended = page.locator("#open"), page.locator("#ended")
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(client.call, "note", session, text="eggs", waits=True)
        try:
            expect(now.locator("tbody tr")).to_contain_text(["running"])
        finally:
            session["go"] = True
        slow.result()
    with pytest.raises(ToolError):
        client.call("need", session, name="data")
    expect(now).to_contain_text("No calls found")
    # The nodes record calls a moment after their end.
    expect(ended).to_contain_text("note")
    expect(ended).to_contain_text("raised ValueError")
    page.get_by_role("link", name="Older calls").click()
    expect(column(page, "Outcome")).to_have_text(["ok"] * 2)
    page.get_by_label("Outcome").select_option("raised")
    page.get_by_role("button", name="Filter").click()
    expect(column(page, "Who")).to_have_text(["ann"])
    column(page, "Call").get_by_role("link").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("need")
    assert page.goto("/calls?outcome=failed").status == 400


def test_a_question_is_answered_once_from_the_inbox(page, session):
    job = session.submit("confirm", text="<b>40</b>")
    wait_until(lambda: job.status().questions)
    page.goto("/jobs?state=asking")
    expect(column(page, "Question")).to_have_text(["<b>40</b>"])
    page.get_by_role("link", name="Answer").click()
    second = page.context.new_page()
    second.goto(page.url)
    page.get_by_role("button", name="Approve").click()
    expect(page.locator("#journal")).to_contain_text(f"answered by {getpass.getuser()}")
    second.get_by_role("button", name="Deny").click()
    expect(second.locator("#problem")).to_contain_text("is not open")
    assert job.result() is True


def test_text_in_a_timeline_does_not_pass_for_a_decision(page, session):
    job = session.submit("confirm", text="40")
    wait_until(lambda: job.status().questions)
    job.answer(job.status().questions[0].id, "approved")
    job.result()
    page.goto(f"/job?session={session.id}&name={job.name}")
    expect(column(page, "Result")).to_contain_text(['"approved"'])
