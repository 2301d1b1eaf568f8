"""Tests of the MCP endpoint apart from tools: the conformance suite, wrong requests, and many connections."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from snakepit import Client, LocalCluster, LogEvent
from tests.mcp.clients import packages
from tests.support import mcp_node
from tests.support.mcp_node import CAPABILITIES, INITIALIZE, LEGACY, MODERN, VERSION, Mcp
from tests.support.waiting import WAIT_S

ECHO = {"name": "echo", "arguments": {"value": 1}}


@pytest.fixture(scope="module")
def mcp(mcp_cluster: LocalCluster) -> Mcp:
    return Mcp(mcp_cluster.mcp_urls[0])


@pytest.mark.parametrize("revision", [MODERN, LEGACY])
def test_conformance(mcp: Mcp, tmp_path: Path, revision: str) -> None:
    expected = packages.SOURCE / f"failures-{revision}.yml"
    command = [packages.node(), packages.javascript() / "node_modules/.bin/conformance", "server"]
    options = ["--url", mcp.url, "--requirements", revision, "--expected-failures", str(expected)]
    completed = subprocess.run([*command, *options], cwd=tmp_path, check=False, timeout=300)
    assert completed.returncode == 0, "see the captured output"


def test_discovery(mcp: Mcp) -> None:
    result = mcp.request("server/discover").result
    capabilities: dict[str, object] = {"tools": {}, "extensions": {"io.modelcontextprotocol/tasks": {}}}
    assert (result["resultType"], result["capabilities"]) == ("complete", capabilities)
    assert result["supportedVersions"][:2] == [MODERN, LEGACY]


@pytest.mark.parametrize(
    ("requested", "chosen"), [("2024-11-05",) * 2, ("2025-03-26",) * 2, (LEGACY,) * 2, ("2001-01-01", LEGACY)]
)
def test_initialize(mcp: Mcp, requested: str, chosen: str) -> None:
    legacy = Mcp(mcp.url, LEGACY, {"MCP-Protocol-Version": None})
    result = legacy.request("initialize", {**INITIALIZE, "protocolVersion": requested}).result
    assert (result["protocolVersion"], result["serverInfo"]["name"]) == (chosen, "snakepit")
    assert "resultType" not in result


@pytest.mark.parametrize("header", ["2024-11-05", "2999-01-01"])
def test_initialize_negotiates_with_any_header(mcp: Mcp, header: str) -> None:
    legacy = Mcp(mcp.url, LEGACY, {"MCP-Protocol-Version": header})
    assert legacy.request("initialize", INITIALIZE).result["protocolVersion"] == LEGACY


def test_batch(mcp: Mcp) -> None:
    old = Mcp(mcp.url, LEGACY, {"MCP-Protocol-Version": None})
    notification = {"jsonrpc": "2.0", "method": "notifications/initialized"}
    requests = [old.message("tools/call", ECHO), notification, {**old.message("prompts/list"), "id": "b"}]
    batch = json.dumps(requests).encode()
    answers: Any = old.post(batch).messages[0]
    assert [answer["id"] for answer in answers] == [1, "b"]
    assert (answers[0]["result"]["structuredContent"], answers[1]["error"]["code"]) == ({"result": 1}, -32601)
    assert old.post(json.dumps([notification]).encode()).status == 202
    assert old.post(json.dumps([notification] * 101).encode()).fault == (400, -32600)
    assert Mcp(mcp.url, LEGACY).post(batch).fault == (400, -32600)


def test_wrong_params_get_an_error_with_the_id(mcp: Mcp) -> None:
    reply = mcp.request("tools/call", {"name": "echo", "arguments": "value"})
    assert (reply.fault, reply.messages[0]["id"]) == ((400, -32602), 1)


@pytest.mark.parametrize(
    ("method", "path", "status", "text"),
    [
        ("POST", "/mcp/", 200, '"result"'),
        ("POST", "/", 405, "use /mcp"),
        ("GET", "/sse", 404, "use /mcp"),
        ("POST", "/register", 400, '"error_description":"the token is missing or invalid'),
    ],
)
def test_addresses_that_clients_try(mcp: Mcp, method: str, path: str, status: int, text: str) -> None:
    ping = json.dumps(Mcp(mcp.url, LEGACY).message("ping"))
    with contextlib.closing(mcp.connect()) as connection:
        connection.request(method, path, ping, {"Content-Type": "application/json"})
        response = connection.getresponse()
        assert response.status == status
        assert text in response.read().decode()


def test_any_session_of_the_protocol_is_accepted(mcp: Mcp) -> None:
    legacy = Mcp(mcp.url, LEGACY, {"Mcp-Session-Id": "from-another-node"})
    assert legacy.request("ping").result == {}
    reply = legacy.post({"jsonrpc": "2.0", "method": "notifications/initialized"})
    assert (reply.status, reply.messages) == (202, [])


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/mcp", 405), ("DELETE", "/mcp", 405), ("GET", "/.well-known/oauth-protected-resource", 404)],
)
def test_other_methods_and_paths(mcp: Mcp, method: str, path: str, status: int) -> None:
    with contextlib.closing(mcp.connect()) as connection:
        connection.request(method, path)
        assert mcp_node.reply(connection).status == status


@pytest.mark.parametrize("body", [b"", b"{", b"\xff"])
def test_body_that_is_not_json(mcp: Mcp, body: bytes) -> None:
    reply = mcp.post(body)
    assert (reply.fault, reply.messages[0].get("id")) == ((400, -32700), None)


@pytest.mark.parametrize("body", [b"[]", b"1", b'{"jsonrpc":"2.0","id":1,"method":7}'])
def test_json_that_is_no_request(mcp: Mcp, body: bytes) -> None:
    assert Mcp(mcp.url, LEGACY).post(body).fault == (400, -32600)


@pytest.mark.parametrize("key", [VERSION, CAPABILITIES])
def test_incomplete_meta(mcp: Mcp, key: str) -> None:
    message = mcp.message("tools/list")
    del message["params"]["_meta"][key]
    assert mcp.post(message).fault == (400, -32602)


@pytest.mark.parametrize(
    "headers",
    [
        {"MCP-Protocol-Version": LEGACY},
        {"MCP-Protocol-Version": None},
        {"Mcp-Method": "tools/list"},
        {"Mcp-Method": None},
        {"Mcp-Name": "add"},
        {"Mcp-Name": None},
    ],
    ids=str,
)
def test_header_that_differs_from_the_body(mcp: Mcp, headers: dict[str, Any]) -> None:
    reply = mcp.with_headers(headers).request("tools/call", ECHO)
    assert (reply.fault, reply.messages[0]["id"]) == ((400, -32020), 1)


def test_header_in_base64(mcp: Mcp) -> None:
    name = f"=?base64?{base64.b64encode(b'echo').decode()}?="
    assert mcp.with_headers({"Mcp-Name": name}).value("echo", value=1) == {"result": 1}


def test_unknown_version(mcp: Mcp) -> None:
    # The version is checked before the other headers.
    reply = Mcp(mcp.url, "2999-01-01", {"Mcp-Method": None}).request("tools/list")
    assert reply.fault == (400, -32022)
    data = reply.messages[0]["error"]["data"]
    assert (data["requested"], data["supported"][0]) == ("2999-01-01", MODERN)


def test_unknown_methods_and_tools(mcp: Mcp) -> None:
    legacy = Mcp(mcp.url, LEGACY)
    for method in ("prompts/list", "initialize", "ping"):
        assert mcp.request(method).fault == (404, -32601)
    assert legacy.request("prompts/list").fault == (200, -32601)
    assert mcp.call("missing").fault == legacy.call("missing").fault == (200, -32602)


def test_500_connections_leave_no_trace_and_block_no_health_check(
    mcp: Mcp, mcp_cluster: LocalCluster
) -> None:
    legacy = Mcp(mcp.url, LEGACY)
    (node,) = mcp_cluster.status()
    with mcp_cluster.connect() as client, contextlib.ExitStack() as stack:
        before = _record_a_call(client)
        connections = [stack.enter_context(contextlib.closing(mcp.connect())) for _ in range(500)]
        for connection in connections:
            legacy.send(connection, legacy.message("initialize", INITIALIZE))
            assert mcp_node.reply(connection).result
        with contextlib.closing(http.client.HTTPConnection(node["http"], timeout=WAIT_S)) as health:
            health.request("GET", "/livez")
            assert mcp_node.reply(health).status == 200
        # This fails if the node has closed one of them.
        for connection in connections:
            mcp.send(connection, mcp.message("server/discover"))
            assert mcp_node.reply(connection).result
        after = _record_a_call(client)
        assert after.position == before.position + 1
        assert [call["tool"] for call in after.change["calls"]] == ["echo"]


def _record_a_call(client: Client) -> LogEvent:
    """Make a call, and wait for its event. Calls are recorded in batches, so all earlier ones have theirs."""
    call_id = client.call("echo", value=1).call_id
    with client.log(events=["CallsRecorded"], follow=True) as events:
        return next(event for event in events if call_id in str(event.change))
