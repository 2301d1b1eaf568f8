"""The console searches in the time zone that it shows."""

from __future__ import annotations

from datetime import timedelta, timezone
from urllib.parse import parse_qs, urlencode, urlsplit

from playwright.sync_api import Browser, Page, expect

from snakepit import Client, LocalCluster, Session
from tests.console.finding import column, console
from tests.support.real_nodes import needs_nodes

pytestmark = needs_nodes

MINUTES = "%Y-%m-%d %H:%M"


def search(page: Page, **fields: str) -> dict[str, list[str]]:
    """Send the form, and return the query of the next page."""
    for name, value in fields.items():
        page.locator(f"input[name={name}]").fill(value)
    with page.expect_navigation():
        page.get_by_role("button", name="Filter").click()
    return parse_qs(urlsplit(page.url).query)


def test_forms_use_the_browsers_zone_and_urls_stay_in_utc(
    browser: Browser, nodes: LocalCluster, client: Client, session: Session
) -> None:
    session.submit("work", job_name="later", delay_s=3600)
    [event] = client.log(session=session, events=["JobSubmitted"])
    local, minute = event.time.astimezone(timezone(timedelta(hours=9))), timedelta(minutes=1)
    with browser.new_context(base_url=console(nodes), timezone_id="Asia/Tokyo") as context:
        page = context.new_page()
        for path, name in (("/log?event=JobSubmitted&", "Position"), ("/jobs?", "Job")):
            start = f"{path}session={session.id}"
            page.goto(start)
            expect(page.locator("#filters")).to_contain_text("Times are in Asia/Tokyo")
            expect(page.locator("td time").last).to_contain_text(f"{local:%H:%M:%S}")
            search(page, since=f"{local:{MINUTES}}", until=f"{local + minute:{MINUTES}}")
            expect(column(page, name)).to_have_count(1)

            utc = {"since": f"{event.time:{MINUTES}}", "until": f"{event.time + minute:{MINUTES}}"}
            page.goto(f"{start}&{urlencode(utc)}")
            expect(column(page, name)).to_have_count(1)
            assert search(page)["since"] == [f"{utc['since']} UTC"]
            expect(column(page, name)).to_have_count(1)


def test_the_offset_is_that_of_the_date(browser: Browser, nodes: LocalCluster) -> None:
    with browser.new_context(base_url=console(nodes), timezone_id="America/St_Johns") as context:
        page = context.new_page()
        page.goto("/log")
        query = search(page, since="2026-01-15", until="2026-07-15 08:30:15")
        assert query == {"since": ["2026-01-15T00:00-03:30"], "until": ["2026-07-15T08:30:15-02:30"]}
        query = search(page, since="7d", until="2099-01-01T00:00:00Z")
        assert query == {"since": ["7d"], "until": ["2099-01-01T00:00:00Z"]}
        [today] = search(page, since="today")["since"]
        assert today.endswith(("T00:00-03:30", "T00:00-02:30"))
