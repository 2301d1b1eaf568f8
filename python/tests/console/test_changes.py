"""Tests of what the console changes, and of who may use it."""

from __future__ import annotations

import contextlib
import getpass
import json
import os
import subprocess
import sys
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest
from playwright.sync_api import expect

from tests.console.finding import cell, column, console
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

ME = getpass.getuser()


@pytest.fixture
def remote(tmp_path):
    """A cluster with a node key, and the connection string of a user who may use some sessions."""
    key = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", key)
    environment = {"SNAKEPIT_NODE__KEY": key}
    with local_cluster(adapter="tests.console.tools", workers=1, environment=environment) as cluster:
        user = ["user", "add", "limited", "--sessions", "s-*", "--endpoints", cluster.endpoints[0]]
        yield cluster, snakepit(*user).strip()


def test_a_rollback_shows_its_effect_first(page, session):
    for value in ["old", "new"]:
        session["x"] = value
    page.goto(f"/variable?session={session.id}&name=x")
    page.get_by_role("link", name="Roll back to v1").click()
    expect(column(page, "Value")).to_have_text(['"new"', '"old"'])
    # The user has not seen this value, so it must not be replaced.
    session["x"] = "newer"
    page.get_by_role("button", name="Roll back").click()
    expect(page.locator("#problem")).to_contain_text("version")
    assert session["x"] == "newer"
    page.goto(f"/rollback?session={session.id}&name=x&version=1")
    page.get_by_role("button", name="Roll back").press("Enter")
    expect(cell(page, "4", "Through")).to_have_text("rollback to v1")
    expect(cell(page, "4", "Who")).to_have_text(f"{ME} ✓")
    assert session["x"] == "old"


def test_a_tool_is_called_once_through_its_form(page, session):
    page.goto(f"/session?id={session.id}")
    page.get_by_role("link", name="call a tool").click()
    page.get_by_role("link", name="step").click()
    page.get_by_label("rate").fill("0,5")
    page.get_by_label("mode").select_option("exact")
    page.get_by_label("label").fill("\n1.10")
    page.get_by_role("button", name="Preview").click()
    expect(page.locator(".note")).to_contain_text("rate must be a number")
    page.get_by_label("rate").fill("0.5")
    page.get_by_role("button", name="Preview").click()
    assert json.loads(page.locator("pre").inner_text()) == {"rate": 0.5, "mode": "exact", "label": "\n1.10"}
    assert "loss" not in session
    page.get_by_role("button", name="Call step").click()
    assert json.loads(page.locator("#result pre").inner_text()) == {
        "loss": 0.5,
        "mode": "exact",
        "label": "\n1.10",
    }
    page.reload()
    assert session["loss"] == 0.5
    page.locator("#result").get_by_role("link", name="step").click()
    expect(page.locator("#facts")).to_contain_text(f"Caller{ME} ✓")


@pytest.mark.parametrize(
    ("tool", "shown"), [("count&argument.to=3", "1 2 3"), ("fail", "ValueError: <b>wrong</b>")]
)
def test_streams_and_exceptions_are_shown(page, tool, shown):
    page.goto(f"/tool?name={tool}")
    page.get_by_role("button", name="Preview").click()
    page.get_by_role("button", name="Call ").first.click()
    expect(page.locator("#result pre")).to_contain_text(shown)


@contextlib.contextmanager
def foreign_site(folder):
    class Files(SimpleHTTPRequestHandler):
        def __init__(self, *arguments):
            super().__init__(*arguments, directory=folder)

    with HTTPServer(("127.0.0.1", 0), Files) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


def test_other_pages_can_only_link_to_the_console(page, nodes, session, tmp_path):
    for value in ["old", "new"]:
        session["x"] = value
    own = f"{console(nodes)}/session?id={session.id}"
    fields = {"session": session.id, "name": "x", "version": 1, "expected": 2}
    inputs = "".join(f'<input name="{name}" value="{value}">' for name, value in fields.items())
    form = f'<form method="post" action="{console(nodes)}/rollback">{inputs}<button>Win</button></form>'
    (tmp_path / "index.html").write_text(f'<iframe src="{own}"></iframe><a href="{own}">link</a>{form}')
    with foreign_site(tmp_path) as foreign:
        with page.expect_response(own) as framed:
            page.goto(foreign)
        assert framed.value.status == 403
        assert page.evaluate("url => fetch(url).then(() => 'read', () => 'refused')", own) == "refused"
        page.get_by_role("button").click()
        expect(page.locator("body")).to_contain_text("cross-origin request rejected")
        page.goto(foreign)
        page.get_by_role("link").click()
        expect(cell(page, "x", "Value")).to_have_text('"new"')
    assert page.request.get(own, headers={"host": "rebound.example"}).status == 403


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another user")
def test_other_unix_users_get_only_a_hint(nodes):
    program = (
        "import http.client, os, sys, encodings.idna\n"
        "os.setuid(65534)\n"
        "connection = http.client.HTTPConnection(sys.argv[1])\n"
        "connection.request('GET', '/')\n"
        "response = connection.getresponse()\n"
        "print(response.status, response.read().decode())"
    )
    command = [sys.executable, "-c", program, console(nodes).removeprefix("http://")]
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    assert output.startswith("403 ")
    assert "run `snakepit console`" in output


def test_the_command_shows_what_its_user_may_see(page, remote, tmp_path):
    cluster, connection_string = remote
    with cluster.connect() as client:
        session, other = client.create_session("s-1"), client.create_session("other-1")
        client.call("step", session, rate=0.5)
        session["loss"] = 0.25
    page.goto(console(cluster))
    expect(column(page, "Session")).to_have_text([other.id, session.id])
    opener = tmp_path / "browser"
    opener.write_text(f'#!/bin/sh\necho "$1" > {tmp_path}/url.new && mv {tmp_path}/url.new {tmp_path}/url\n')
    opener.chmod(0o755)
    environment = {**os.environ, "BROWSER": str(opener), "SNAKEPIT_ENDPOINTS": connection_string}
    with subprocess.Popen([os.environ["SNAKEPIT_BIN"], "console"], env=environment) as command:
        try:
            wait_until((tmp_path / "url").exists)
            url = (tmp_path / "url").read_text().strip()
            page.goto(url)
            expect(page.locator("#sessions")).to_contain_text(session.id)
            expect(page.locator("main")).not_to_contain_text(other.id)
            assert page.goto(f"{url}session?id={other.id}").status == 403
            assert page.goto(f"{url}log").status == 403
            expect(page.locator("#problem")).to_contain_text("auditor")
            with cluster.connect() as client:
                client.submit("need", session.id, job_name="theirs", delay_s=3600, name="a secret")
                client.submit("need", other.id, job_name="hidden", delay_s=3600, name="x")
            page.goto(f"{url}jobs")
            expect(column(page, "Job")).to_have_text(["theirs"])
            page.get_by_role("link", name="theirs").click()
            expect(page.locator("#values")).to_contain_text("Not shown")
            expect(page.locator("main")).not_to_contain_text("a secret")
            assert page.goto(f"{url}calls").status == 200
            expect(page.locator("#ended")).to_contain_text("auditor")
            page.goto(f"{url}variable?session={session.id}&name=loss")
            expect(page.locator("#versions")).to_contain_text("You need the auditor role")
            page.get_by_role("link", name="Roll back to v1").click()
            page.get_by_role("button", name="Roll back").click()
            expect(cell(page, "3", "Who")).to_have_text("limited ✓")
        finally:
            command.terminate()
