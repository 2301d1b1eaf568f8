"""Tests of the console that need several nodes."""

from __future__ import annotations

import getpass

import pytest
from playwright.sync_api import expect

from tests.console.finding import cell, column, console
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes

ME = getpass.getuser()


@pytest.fixture(scope="module")
def nodes():
    with local_cluster(3, adapter="tests.console.tools", workers=1) as cluster:
        yield cluster


@pytest.mark.parametrize("action", ["Restart", "Drain"])
def test_workers_are_replaced_and_the_log_says_by_whom(page, nodes, action):
    page.goto("/")
    cell(page, "2", "Workers").get_by_role("link").click()
    worker = column(page, "Worker").inner_text()
    page.get_by_role("link", name=action, exact=True).click()
    expect(column(page, "Worker")).to_have_text([worker])
    page.get_by_role("button", name=f"{action} 1 worker").click()
    expect(column(page, "State")).to_have_text(["ready"] * 3)
    expect(page.locator("tbody")).not_to_contain_text(worker)
    page.get_by_role("link", name="Earlier restarts").click()
    expect(page.locator("tbody tr").first).to_contain_text(f"{action.lower()} {worker}{ME} ✓")


def test_long_lists_of_jobs_have_pages_and_pauses_are_named(page, nodes, session):
    with session.transaction() as changes:
        for number in range(60):
            changes.submit("improve", job_name=f"j{number:02}", delay_s=3600, score=1.0)
    snakepit("job", "pause", "--node", "2", "--endpoints", nodes.endpoints[0])
    try:
        page.goto("/jobs")
        expect(page.locator("#pauses")).to_contain_text("jobs are paused on node 2")
    finally:
        snakepit("job", "resume", "--endpoints", nodes.endpoints[0])
    expect(page.locator("#pauses")).to_be_empty()
    cell(page, "improve", "Waiting").get_by_role("link", name="60").click()
    page.get_by_role("link", name="More jobs").click()
    expect(column(page, "Job")).to_have_text([f"j{number:02}" for number in reversed(range(10))])
    session.delete_session()


def test_a_page_of_a_dead_node_links_to_the_others(browser):
    with local_cluster(3, quick_elections=True) as cluster, browser.new_context() as context:
        with cluster.connect() as client:
            client.create_session("s")["x"] = 1
        page = context.new_page()
        with page.expect_response(
            lambda response: "/version" in response.url and len(response.json()["others"]) == 2
        ):
            page.goto(f"{console(cluster)}/session?id=s")
        cluster.kill(1)
        page.get_by_role("status").get_by_role("link", name="node 3").click()
        expect(cell(page, "x", "Value")).to_have_text("1")
        cluster.kill(2)
        page.get_by_role("link", name="Cluster").first.click()
        expect(column(page, "Role")).to_contain_text(["not responding"] * 2)
        expect(page.locator("#facts")).to_contain_text("a leader that has a quorum")
