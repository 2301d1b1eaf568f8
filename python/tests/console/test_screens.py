"""Tests of what the console shows, in a real browser and with real nodes."""

from __future__ import annotations

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

from snakepit import CallOptions
from tests.console.finding import cell, column, console
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

PAGE_BYTES_MAX = 60_000


def test_a_lost_update_has_both_authors_and_the_old_read(page, client, session):
    session["notes"] = []
    with ThreadPoolExecutor() as threads:
        bob = CallOptions(principal="bob")
        slow = threads.submit(client.call, "note", session, options=bob, text="eggs", waits=True)
        wait_until(lambda: "has_read" in session)
        session["notes"] = ["milk"]
        session["go"] = True
        slow.result()
    page.goto("/")
    page.get_by_role("table", name="Sessions").get_by_role("link", name=session.id).click()
    page.get_by_role("link", name="notes").click()
    expect(column(page, "Value")).to_have_text(['["eggs"]', '["milk"]', "[]"])
    expect(column(page, "Who")).to_have_text(["bob", "ann", "ann"])
    expect(cell(page, "3", "Inputs")).to_contain_text("notes v1 (stale: v2 already existed)")
    cell(page, "3", "Through").get_by_role("link").first.click()
    expect(page.locator("#facts")).to_contain_text(re.compile("Outcomeok.*Callerbob.*Pooldefault"))
    expect(page.locator("#read")).to_contain_text("notes v1 (stale: v2 already existed)[]ann")
    expect(column(page, "Change")).to_contain_text(['notes = ["eggs"] (v3)', "has_read"])
    expect(page.locator("#arguments")).to_contain_text("snakepit pool set default journal=full")


def test_a_read_that_was_repeated_is_not_old(page, client, session):
    session["best"] = 0.0
    with ThreadPoolExecutor() as threads:
        slow = threads.submit(client.call, "improve", session, score=0.5, waits=True)
        wait_until(lambda: "has_read" in session)
        session["best"] = 0.25
        session["go"] = True
        slow.result()
    page.goto(f"/variable?session={session.id}&name=best")
    expect(cell(page, "3", "Inputs")).to_contain_text("best v1 (read again)")
    expect(cell(page, "3", "Inputs")).not_to_contain_text("stale")


def test_versions_without_a_change_can_be_hidden(page, session):
    for value in (1, 1, 2, 2):
        session.with_options(principal="bob ✓")["x"] = value
    page.goto(f"/variable?session={session.id}&name=x")
    page.get_by_role("link", name="Only changes").click()
    expect(column(page, "Version")).to_have_text(["3", "1"])
    expect(column(page, "Who")).to_have_text(["bob \\u2713"] * 2)
    page.get_by_role("link", name="All versions").click()
    expect(column(page, "Version")).to_have_text(["4", "3", "2", "1"])


def test_a_full_journal_has_arguments_and_results(page, client, session):
    pool = {"adapter": "tests.console.tools", "size": 1, "journal": "full", "python": sys.executable}
    client.put_pool("full", pool)
    try:
        full = CallOptions(pool="full")
        wait_until(lambda: any(pool.name == "full" and pool.ready for pool in client.pools()))
        results = [client.call("step", session, options=full, rate=rate) for rate in (0.5, 0.25)]
    finally:
        client.remove_pool("full")
    page.goto(f"/call?id={results[1].call_id}")
    expect(page.locator("pre")).to_contain_text(['"rate": 0.25', '"loss": 0.375'])
    page.locator("#others").get_by_role("link", name="step").click()
    expect(page.locator("pre")).to_contain_text(['"rate": 0.5', '"loss": 0.5'])
    page.goto(f"/variable?session={session.id}&name=loss")
    expect(column(page, "Arguments")).to_have_text(["rate=0.25", "rate=0.5"])


def test_keys_and_the_slider_move_through_the_past(page, client, session):
    for _ in range(3):
        client.call("step", session, rate=0.5)
    with session.transaction() as both:
        both["a"], both["b"] = 1, 2
    page.goto(f"/session?id={session.id}")
    expect(column(page, "Value")).to_have_text(["1", "2", "0.125"])
    page.get_by_role("slider").focus()
    # A transaction is one step.
    for key, values in [("ArrowLeft", ["0.125"]), ("ArrowLeft", ["0.25"]), ("ArrowRight", ["0.125"])]:
        page.keyboard.press(key)
        expect(column(page, "Value")).to_have_text(values)
    expect(page.get_by_role("slider")).to_be_focused()
    # The address names the moment, also after the end of the session.
    session.delete_session()
    page.reload()
    expect(column(page, "Value")).to_have_text(["0.125"])
    page.get_by_role("link", name="Compare with the previous state").click()
    expect(page.locator("tbody tr")).to_contain_text(["0.125changed0.25"])
    page.get_by_role("slider").click(position={"x": 2, "y": 10})
    expect(cell(page, "loss", "Difference")).to_have_text("missing")
    page.get_by_role("link", name="Now").click()
    expect(page.locator("#variables")).to_contain_text("The session had expired or been deleted")


def test_ten_open_pages_follow_a_change(page, session):
    session["x"] = 1
    addresses = [f"/session?id={session.id}", f"/variable?session={session.id}&name=x", "/log"]
    tabs = [page, *(page.context.new_page() for _ in range(9))]
    for number, tab in enumerate(tabs):
        tab.goto(addresses[number % 3])
    page.get_by_role("button", name="Pause").click()
    tabs[2].get_by_role("textbox", name="Tool").fill("half typed")
    session["x"] = "a new value"
    for tab in tabs[1:]:
        expect(tab.locator("tbody")).to_contain_text("a new value")
    expect(tabs[2].get_by_role("textbox", name="Tool")).to_have_value("half typed")
    expect(cell(page, "x", "Value")).to_have_text("1")
    page.get_by_role("button", name="Continue").click()
    expect(cell(page, "x", "Value")).to_have_text('"a new value"')


def test_pages_work_without_a_script(browser, nodes, session):
    with session.transaction() as changes:
        for number in range(60):
            changes[f"v{number:02}"] = number
    with browser.new_context(base_url=console(nodes), java_script_enabled=False) as context:
        page = context.new_page()
        page.goto("/")
        page.get_by_label("Id").fill(session.id[3:])
        page.keyboard.press("Enter")
        expect(column(page, "Session")).to_have_text([session.id])
        column(page, "Session").get_by_role("link").click()
        page.get_by_role("link", name="More variables").click()
        expect(column(page, "Value")).to_have_text([str(number) for number in range(50, 60)])
        expect(page.locator("time").first).to_contain_text("UTC")
        page.get_by_role("slider").press("Home")
        page.locator(".timeline").get_by_role("button").click()
        expect(page.locator("#variables")).to_contain_text("There are no variables")


def test_any_text_stays_text(page, client):
    evil = "../<script>alert(1)</script>\"'&at=1#ä"
    session = client.create_session(evil).with_options(principal=evil)
    session[evil] = evil * 20
    page.goto(f"/?{urlencode({'search': evil})}")
    page.get_by_role("table", name="Sessions").get_by_role("link").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(evil)
    column(page, "Variable").get_by_role("link").click()
    expect(column(page, "Who")).to_have_text([evil])
    whole = page.request.get(column(page, "Value").get_by_role("link").get_attribute("href"))
    assert whole.json() == evil * 20
    column(page, "Who").get_by_role("link").click()
    expect(column(page, "Session")).to_have_text([evil])
    assert page.locator("script").count() == 1


def test_hidden_and_erased_values_are_named(page, client, session):
    session["open"] = session["secret"] = 1
    session.set_access("secret", {"read": {"principals": ["ann"]}})
    page.goto(f"/session?id={session.id}")
    expect(column(page, "Value")).to_have_text(["1", "hidden by its access rules"])
    assert page.request.get(f"/value?session={session.id}&name=secret").status == 403
    sealed = client.create_session(f"sealed:{session.id}", subject=session.id)
    sealed["name"] = "Ann"
    page.goto(f"/session?id={sealed.id}")
    expect(column(page, "Value")).to_have_text(['"Ann"'])
    position = page.get_by_role("slider").input_value()
    client.erase_subject(session.id)
    page.goto(f"/session?id={sealed.id}&at={position}")
    expect(column(page, "Value")).to_have_text(["erased"])


def test_long_lists_and_logs_have_small_pages(page, client, session):
    rare = session.with_options(principal=f"rare-{session.id}")
    rare.extend("chat", [f"message {number}" for number in range(2_000)])
    for number in range(6):
        with session.transaction() as changes:
            for name in range(1_800):
                changes[f"v{name}"] = number
    for address in [f"/session?id={session.id}", "/log", "/"]:
        assert len(page.goto(address).body()) < PAGE_BYTES_MAX, address
    page.goto(f"/session?id={session.id}")
    expect(cell(page, "chat", "Value")).to_contain_text('"message 1999"] 2,000 items')
    page.goto(f"/log?principal=rare-{session.id}")
    expect(page.locator("#events")).to_contain_text("the search is not finished")
    page.get_by_role("link", name="Search further").click()
    expect(column(page, "Event")).to_contain_text(["ListChanged"])
    # Pages of the log follow each other without a gap.
    page.goto(f"/log?session={session.id}")
    last = int(column(page, "Position").last.inner_text())
    page.get_by_role("link", name="Older events").click()
    expect(column(page, "Position").first).to_have_text(str(last - 1))


@pytest.mark.parametrize(("scheme", "width"), [("light", 1200), ("dark", 380)])
def test_all_screens_are_accessible(page, client, session, scheme, width):
    session["a-long-name-" * 10] = "x" * 1_000
    call = [client.call("step", session, rate=0.5) for _ in range(2)][1]
    failed = session.submit("fail", job_name="a-long-name-" * 10)
    wait_until(lambda: failed.status().state == "failed")
    session.submit("fail", delay_s=3600)
    session.submit("fail", job_name="yearly", cron="0 0 1 1 *")
    order = session.submit("order", job_name="order")
    wait_until(lambda: order.status().questions)
    workflow = f"session={session.id}&name=order"
    job = f"session={session.id}&name={failed.name}"
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    page.goto("/")
    expect(page.get_by_role("img", name="Ready workers")).to_be_visible()
    loss = f"session={session.id}&name=loss"
    for address in [
        "/",
        f"/session?id={session.id}&compare=1",
        f"/variable?{loss}",
        f"/call?id={call.call_id}",
        f"/log?session={session.id}",
        "/event?position=1",
        "/jobs",
        f"/job?{job}",
        f"/retry?{job}",
        f"/job?{workflow}",
        f"/rerun?{workflow}&from=1",
        f"/answer?{workflow}&question={order.status().questions[0].id}",
        "/schedules",
        "/calls",
        "/tools",
        "/tool?name=step",
        f"/rollback?{loss}&version=1",
        "/workers",
        "/session?id=missing",
    ]:
        assert page.goto(address).status == (404 if "missing" in address else 200), address
        result = Axe().run(page)
        assert result.violations_count == 0, f"{address}: {result.generate_report()}"
        assert page.evaluate("document.documentElement.scrollWidth") <= width, address
    for file in ["/console.js", "/console.css"]:
        assert len(page.request.get(file).body()) < 15_000
