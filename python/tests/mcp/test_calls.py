"""Tests of tool calls over MCP, in both revisions of the protocol."""

from __future__ import annotations

import base64
import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from snakepit import Content, LocalCluster, errors
from tests.mcp.mcp_tools import PNG
from tests.support import mcp_node
from tests.support.mcp_node import INITIALIZE, LEGACY, MODERN, Mcp
from tests.support.waiting import wait_until


@pytest.fixture(scope="module", params=[MODERN, LEGACY])
def mcp(mcp_cluster: LocalCluster, request: pytest.FixtureRequest) -> Mcp:
    return Mcp(mcp_cluster.mcp_urls[0], request.param)


def test_list_of_tools(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    listed = {tool["name"]: tool for tool in mcp.request("tools/list").result["tools"]}
    assert list(listed) == sorted(listed)
    assert listed["add"]["description"] == "Add to the total.\n\nThe total begins at 0."
    with mcp_cluster.connect() as client:
        tools = client.tools()
    assert {info.name for info in tools} == listed.keys() - {"create_session", "end_session"}
    for info in tools:
        schema = listed[info.name]["inputSchema"]
        Draft202012Validator.check_schema(schema)
        assert ("session_id" in schema.get("required", [])) == (info.session == "required"), info.name
        assert (schema["properties"].pop("session_id", None) is None) == (info.session == "none"), info.name
        assert schema["properties"] == info.input_schema["properties"]


def test_life_of_a_session(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    session_id = mcp.value("create_session", ttl_s=600)["session_id"]
    assert re.search(r"[0-9a-f]{32}$", session_id)
    assert mcp.value("add", session_id=session_id, amount=2) == {"total": 2}
    assert mcp.value("session_id_of", session_id=session_id) == {"result": session_id}
    assert mcp.value("session_id_of") == {"result": ""}
    assert "session_id" in mcp.failure("add")
    with mcp_cluster.connect() as client:
        assert client.session(session_id)["total"] == 2
    assert not mcp.call("end_session", session_id=session_id).result.get("isError")
    assert "create_session" in mcp.failure("add", session_id=session_id)
    assert "ttl_s" in mcp.failure("create_session", ttl_s="long")


def test_ten_calls_at_once_lose_nothing(mcp: Mcp) -> None:
    session_id = mcp.value("create_session")["session_id"]
    with ThreadPoolExecutor(10) as threads:
        totals = threads.map(lambda _: mcp.value("add", session_id=session_id)["total"], range(10))
    assert sorted(totals) == list(range(1, 11))


@pytest.mark.parametrize(
    "value",
    [None, True, 10**30, 1.0, "é", [1, {"a": None}], {"b": 1, "a": [2]}, {"__snakepit_bytes__": "AA=="}],
    ids=str,
)
def test_results(mcp: Mcp, value: Any) -> None:
    result = mcp.call("echo", value=value).result
    # The text shows the order of keys, and the difference between 1 and 1.0.
    assert repr(result["structuredContent"]) == repr(value if isinstance(value, dict) else {"result": value})
    (block,) = result["content"]
    assert block["text"] == value or json.loads(block["text"]) in (value, {"result": value})


def test_exception_is_a_result(mcp: Mcp) -> None:
    text = mcp.failure("test_error_handling")
    assert "ValueError: the text is empty" in text
    assert "write something" in text


def test_bytes(mcp: Mcp) -> None:
    part = {"data": "AQ==", "parts": [{"data": "Ag==", "parts": []}]}
    received = mcp.value("typed", data="/wA=", part=part, word="abc")
    assert (received["data"], received["word"]) == (r"b'\xff\x00'", "'abc'")
    assert received["part"] == r"Part(data=b'\x01', parts=[Part(data=b'\x02', parts=[])])"
    assert "data" in mcp.failure("typed", data="not Base64")
    assert mcp.value("special") == {"nan": None, "data": ["/w=="]}


def test_images(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    result = mcp.call("test_multiple_content_types").result
    image = {"type": "image", "data": base64.b64encode(PNG).decode(), "mimeType": "image/png"}
    assert result["content"][1] == image
    assert "structuredContent" not in result
    with mcp_cluster.connect() as client:
        assert client.call("test_multiple_content_types").value == Content(*result["content"])


def test_arguments_within_the_limits(mcp: Mcp) -> None:
    arguments = {"count": 9.0, "ratio": 0.75, "word": "ééé", "numbers": None, "tags": ["a"], "pair": [1, "a"]}
    received = mcp.value("typed", **arguments, code="b", scores={"a": 1}, pause=1.5, price={"amount": "0.10"})
    assert (received["count"], received["tags"], received["pair"]) == ("9", "{'a'}", "(1, 'a')")
    assert received["pause"] == "datetime.timedelta(seconds=1, microseconds=500000)"
    assert received["price"] == "Price(amount=Decimal('0.10'))"


def test_mcp_and_python_refuse_arguments_outside_the_limits(mcp: Mcp, mcp_cluster: LocalCluster) -> None:
    wrong: dict[str, list[Any]] = {
        "count": [0, 10, 1.5, True],
        "ratio": [0, 1, 0.3],
        "word": ["", "abcd", "A", 1],
        "code": ["x"],
        "mode": ["slow"],
        "numbers": [[1, 2, 3], [1.5]],
        "tags": [["a", "a"]],
        "pair": [[1, 2]],
        "scores": [{}, {"a": None}],
    }
    with mcp_cluster.connect() as client:
        for name, values in wrong.items():
            for value in values:
                assert name in mcp.failure("typed", **{name: value}), value
                with pytest.raises(errors.ToolError, match=f"argument {name}"):
                    client.call_with("typed", {name: value})
    # Some models must name all parameters, and send null for those that they do not want to set.
    assert mcp.value("typed", count=None)["count"] == "1"
    assert "colour" in mcp.failure("typed", colour=1)
    assert "value" in mcp.failure("echo")
    assert "part" in mcp.failure("typed", part={"data": "", "parts": [{"parts": []}]})


@pytest.mark.parametrize("fails", [False, True])
def test_progress_arrives_while_the_tool_runs(mcp: Mcp, tmp_path: Path, fails: bool) -> None:
    call = {"name": "steps", "arguments": {"file": str(tmp_path / "go"), "fails": fails}}
    with mcp.begin(mcp.message("tools/call", call, progressToken=7)) as connection:
        response = connection.getresponse()
        assert response.headers.get_content_type() == "text/event-stream"
        assert response.headers["X-Accel-Buffering"] == "no"
        events = mcp_node.events(response)
        assert next(events)["params"] == {"progressToken": 7, "progress": 1, "message": "first"}
        (tmp_path / "go").touch()
        *progress, last = events
    if fails:
        assert last["result"]["isError"]
        assert "half way" in last["result"]["content"][0]["text"]
        assert last["result"]["content"][-1]["text"] == '["first"]'
    else:
        assert [event["params"]["progress"] for event in progress] == [2]
        assert last["result"]["structuredContent"] == {"result": ["first", {"second": 2}]}


def test_no_progress_without_a_token(mcp: Mcp) -> None:
    (message,) = mcp.call("test_tool_with_progress").messages
    assert message["result"]["structuredContent"] == {"result": ["one", "two", "three"]}


@pytest.mark.parametrize("is_streaming", [False, True])
def test_closed_connection_cancels_the_call(mcp: Mcp, tmp_path: Path, is_streaming: bool) -> None:
    with mcp.begin(mcp.message("tools/call", _wait(tmp_path), progressToken=7)) as connection:
        wait_until((tmp_path / "started").exists)
        if is_streaming:
            # A slow call becomes a stream, with progress for clients that wait only while it comes.
            with connection.getresponse() as response:
                assert response.headers.get_content_type() == "text/event-stream"
                assert next(mcp_node.events(response))["params"]["progress"] > 0
        assert not (tmp_path / "cancelled").exists()
    wait_until((tmp_path / "cancelled").exists)


def test_notification_cancels_only_the_call_of_its_client(mcp_cluster: LocalCluster, tmp_path: Path) -> None:
    plain = Mcp(mcp_cluster.mcp_urls[0], LEGACY)
    clients = {}
    with contextlib.ExitStack() as calls:
        for folder in (tmp_path / "a", tmp_path / "b"):
            folder.mkdir()
            header = plain.request("initialize", INITIALIZE).headers["Mcp-Session-Id"]
            client = clients[folder] = plain.with_headers({"Mcp-Session-Id": header})
            calls.enter_context(client.begin(client.message("tools/call", _wait(folder))))
            wait_until((folder / "started").exists)
        for folder, client in clients.items():
            assert not (folder / "cancelled").exists()
            for request_id in ("unknown", 1):
                message = {"jsonrpc": "2.0", "method": "notifications/cancelled"}
                assert client.post({**message, "params": {"requestId": request_id}}).status == 202
            wait_until((folder / "cancelled").exists)


def _wait(folder: Path) -> dict[str, Any]:
    return {"name": "wait", "arguments": {"folder": str(folder)}}
