"""Fixtures for tests of the console: the system's Chromium, and a node with tools."""

from __future__ import annotations

import shutil
import uuid
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from snakepit import Client, LocalCluster, Session
from tests.console.finding import console
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S

expect.set_options(timeout=1000 * WAIT_S)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not installed; scripts/test installs it")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program)
        yield browser
        browser.close()


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    # The second worker takes calls while the first one runs a tool that waits.
    with local_cluster(adapter="tests.console.tools", workers=2) as cluster:
        yield cluster


@pytest.fixture
def client(nodes: LocalCluster) -> Iterator[Client]:
    with nodes.connect(principal="ann") as client:
        yield client


@pytest.fixture
def session(client: Client) -> Session:
    return client.create_session(f"s-{uuid.uuid4().hex[:8]}")


@pytest.fixture
def page(browser: Browser, nodes: LocalCluster) -> Iterator[Page]:
    """A tab for the console of node 1. The test fails if the script of a page does."""
    context = browser.new_context(base_url=console(nodes))
    context.set_default_timeout(1000 * WAIT_S)
    errors = []
    context.on("weberror", lambda error: errors.append(error.error))
    yield context.new_page()
    context.close()
    assert not errors
