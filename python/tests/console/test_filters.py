"""Search forms take input as people paste and type it, and stay on the page after a mistake."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.finding import column
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes


def search(page, label: str, text: str, button: str = "Filter") -> None:
    page.get_by_label(label, exact=True).fill(text)
    page.get_by_role("button", name=button).click()


def test_spaces_count_only_in_links(page, client, session):
    spaced = client.create_session(f"{session.id} ")
    for owner in (session, spaced):
        owner.submit("confirm", job_name=f"of-{len(owner.id)}", text="?")
    page.goto("/jobs")
    search(page, "Session", spaced.id)
    expect(column(page, "Job")).to_have_text([f"of-{len(session.id)}"])
    page.goto(f"/jobs?session={session.id}%20&exact=1")
    expect(column(page, "Job")).to_have_text([f"of-{len(spaced.id)}"])
    page.goto("/log")
    search(page, "Session", f" {session.id} ")
    expect(page.locator("#events")).to_contain_text("SessionCreated")


def test_a_pattern_leads_to_the_search_for_sessions(page, session):
    page.goto("/log")
    search(page, "Session", f"{session.id[:-1]}*")
    page.get_by_role("link", name="Find sessions by pattern").click()
    expect(page.get_by_role("link", name=session.id).first).to_be_visible()


def test_a_mistake_keeps_the_form(page, session):
    page.goto("/jobs")
    search(page, "Session", "unknown")
    expect(page.locator("#problem")).to_contain_text("unknown")
    search(page, "Session", session.id)
    expect(page.locator("#jobs")).to_contain_text("No jobs found")

    session["colour"] = "red"
    page.goto(f"/session?id={session.id}")
    search(page, "Point in time", "noon", "Show")
    expect(page.locator("#problem")).to_contain_text("not a valid point in time")
    for moment in ("2999-01-05 12:47:25", "2999-01-05"):
        search(page, "Point in time", moment, "Show")
        expect(page.locator("#variables")).to_contain_text("red")
