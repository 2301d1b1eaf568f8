"""Tests of who may use the MCP endpoint: no foreign web pages, and users according to their roles."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import urlsplit

import pytest

from snakepit import LocalCluster
from tests.support import mcp_node
from tests.support.mcp_node import LEGACY, MODERN, Mcp, Reply
from tests.support.waiting import wait_until

# The test sends these values as headers to its own node, and never connects to the hosts in them.
FOREIGN = [
    {"Origin": "https://evil.example"},
    {"Origin": "http://localhost:1"},
    {"Origin": "null"},
    {"Host": "evil.example"},
    {"Host": "localhost.evil.example"},
    {"Sec-Fetch-Site": "cross-site"},
    {"Sec-Fetch-Site": "same-site"},
    {"Content-Type": "text/plain"},
    {"Content-Type": None},
]


@pytest.fixture(scope="module")
def mcp(mcp_cluster: LocalCluster) -> Mcp:
    return Mcp(mcp_cluster.mcp_urls[0])


def add_user(cluster: LocalCluster, name: str, *options: str) -> Mcp:
    line = mcp_node.snakepit("user", "add", name, *options, "--endpoints", cluster.endpoints[0])
    return Mcp(cluster.mcp_urls[0], headers={"Authorization": f"Bearer {urlsplit(line.strip()).username}"})


def is_refused(reply: Reply) -> bool:
    return reply.status in (401, 403) or bool(reply.result.get("isError"))


@pytest.mark.parametrize("headers", FOREIGN, ids=str)
def test_foreign_pages_are_refused(mcp: Mcp, headers: dict[str, str | None]) -> None:
    session_id = mcp.value("create_session")["session_id"]
    for revision in (MODERN, LEGACY):
        reply = Mcp(mcp.url, revision, headers).call("add", session_id=session_id)
        assert (reply.fault, reply.messages[0].get("id")) == ((403, -32600), None)
    assert mcp.value("add", session_id=session_id) == {"total": 1}


def test_own_pages_are_accepted(mcp: Mcp) -> None:
    port = urlsplit(mcp.url).port
    for host in (f"127.0.0.1:{port}", f"localhost:{port}", f"[::1]:{port}"):
        headers = {"Host": host, "Origin": f"http://{host}", "Sec-Fetch-Site": "same-origin"}
        page = mcp.with_headers({**headers, "Content-Type": "application/json; charset=utf-8"})
        assert page.value("echo", value=1) == {"result": 1}


def test_only_a_valid_token_allows_a_public_name(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    proxy = {"Host": "tools.example"}
    user = add_user(mcp_cluster, "proxied")
    assert user.with_headers(proxy).value("echo", value=1) == {"result": 1}
    token = str(user.headers["Authorization"])
    wrong = mcp.with_headers({"Authorization": token[:-8] + token[-8:].swapcase()[::-1]})
    assert wrong.call("echo", value=1).status == 401
    assert wrong.with_headers(proxy).call("echo", value=1).status in (401, 403)


def test_user_with_some_sessions(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    ann = add_user(mcp_cluster, "ann", "--sessions", "team-a/*")
    own, other = (caller.value("create_session")["session_id"] for caller in (ann, mcp))
    assert own.startswith("team-a/")
    assert ann.value("add", session_id=own) == {"total": 1}
    assert is_refused(ann.call("add", session_id=other))
    assert is_refused(ann.call("end_session", session_id=other))
    assert mcp.value("add", session_id=other) == {"total": 1}
    with mcp_cluster.connect() as client:
        assert [version.who for version in client.session(own).history("total")] == ["ann"]


def test_user_with_only_sealed_sessions(mcp_cluster: LocalCluster) -> None:
    eva = add_user(mcp_cluster, "eva", "--sessions", "sealed:eva/*")
    session_id = eva.value("create_session")["session_id"]
    assert session_id.startswith("sealed:eva/")
    assert eva.value("add", session_id=session_id) == {"total": 1}
    with mcp_cluster.connect() as client:
        client.erase_subject("eva")
    assert "erased" in eva.failure("add", session_id=session_id)


@pytest.mark.parametrize("role", ["auditor", "worker"])
def test_roles_that_cannot_call(mcp: Mcp, mcp_cluster: LocalCluster, role: str) -> None:
    user = add_user(mcp_cluster, role, "--role", role)
    session_id = mcp.value("create_session")["session_id"]
    assert is_refused(user.call("create_session"))
    assert is_refused(user.call("test_tool_with_progress"))
    assert is_refused(user.call("add", session_id=session_id))
    assert is_refused(user.call("end_session", session_id=session_id))
    assert mcp.value("add", session_id=session_id) == {"total": 1}
    assert is_refused(user.request("tools/list")) == (role == "worker")


def test_removing_a_user_ends_its_call(mcp_cluster: LocalCluster, tmp_path: Path) -> None:
    bob = add_user(mcp_cluster, "bob")
    call = {"name": "wait", "arguments": {"folder": str(tmp_path)}}
    with bob.begin(bob.message("tools/call", call)) as connection:
        wait_until((tmp_path / "started").exists)
        mcp_node.snakepit("user", "rm", "bob", "--endpoints", mcp_cluster.endpoints[0])
        wait_until((tmp_path / "cancelled").exists)
        (message,) = mcp_node.reply(connection).messages
    assert "error" in message or message["result"]["isError"]
    assert bob.call("echo", value=1).status == 401
