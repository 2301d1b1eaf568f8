"""Tests of the console behind a proxy that serves it under a path."""

from __future__ import annotations

import socket
import subprocess
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.console.finding import cell, console
from tests.support.debian import nginx
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    server {{
        listen 127.0.0.1:{port};
        location /snakepit/ {{ proxy_pass {node}/; proxy_set_header Host $http_host; }}
        location /without-host/ {{ proxy_pass {node}/; }}
        location / {{ return 404; }}
    }}
}}
"""
ADDRESSES = """() => [...document.querySelectorAll("[href], [src], [action]")].map(
    (element) => element.href ?? element.src ?? element.action
)"""


@pytest.fixture
def proxy(nodes, reserve_port, tmp_path):
    port = reserve_port()
    (tmp_path / "conf").write_text(NGINX.format(folder=tmp_path, port=port, node=console(nodes)))

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([nginx(tmp_path), "-e", tmp_path / "log", "-c", tmp_path / "conf"]) as process:
        try:
            wait_until(listens)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def test_everything_stays_under_the_path(page, session, proxy):
    base, requested = f"{proxy}/snakepit/", []
    page.on("request", lambda request: requested.append(request.url))
    for value in ["old", "new"]:
        session["x"] = value

    # One page of each kind, as far as links lead.
    waiting, seen = [f"{base}session?id={session.id}", f"{base}call?id=none"], set()
    while waiting:
        address = waiting.pop(0)
        assert address.startswith(base)
        if (path := urlsplit(address).path) not in seen and "." not in path and not path.endswith("value"):
            seen.add(path)
            page.goto(address)
            waiting += page.evaluate(ADDRESSES)
    assert len(seen) >= 9, seen

    page.goto(f"{base}variable?session={session.id}&name=x")
    page.get_by_role("link", name="Roll back to v1").click()
    page.get_by_role("button", name="Roll back").click()
    expect(cell(page, "3", "Through")).to_have_text("rollback to v1")
    session["x"] = "live"
    expect(cell(page, "4", "Value")).to_contain_text("live")

    page.goto(f"{base}session?id={session.id}")
    page.get_by_role("slider").press("Home")
    page.wait_for_url(f"{base}session?*at=*")
    assert [address for address in requested if not address.startswith(base)] == []


def test_a_refused_form_names_the_setting_of_the_proxy(page, session, proxy):
    for value in ["old", "new"]:
        session["x"] = value
    page.goto(f"{proxy}/without-host/rollback?session={session.id}&name=x&version=1")
    page.get_by_role("button", name="Roll back").click()
    expect(page.locator("body")).to_contain_text("proxy_set_header Host $http_host;")
    assert session["x"] == "new"
