"""The value that a generator returns reaches each kind of caller, and is never taken for an item."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from snakepit import Client, LocalCluster, testing
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _encoding
from tests.api.client import Api
from tests.cluster import returning_tools as tools
from tests.support import surfaces
from tests.support.mcp_node import Mcp
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes
VALUE_BYTES_MAX = 65536
JOURNALS = ("off", "outcome", "full")


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    """Only node 1 has workers, so node 2 forwards each stream. Each journal has a pool with its name."""
    environment = {"SNAKEPIT_LIMITS__VALUE_BYTES_MAX": str(VALUE_BYTES_MAX)}
    with local_cluster(2, environment=environment) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        cluster.kill(2)
        environment["SNAKEPIT_NODE__DETECT_HARDWARE"] = "false"
        cluster.start(2)
        pool = {"adapter": tools.__name__, "python": sys.executable, "size": 1, "placement": {"os": "*"}}
        for journal in JOURNALS:
            client.put_pool(journal, pool | {"journal": journal})
        for journal in JOURNALS:
            wait_until(lambda pool=journal: has_pool(Api.of(cluster, 2), pool))
        assert {worker.node_id for worker in client.workers()} == {1}
        yield cluster


def has_pool(api: Api, pool: str) -> bool:
    with api.open("POST stream/steps", pool=pool) as response:
        return response.status == 200 and b"event: end" in response.read()


@pytest.fixture(params=["sync", "async", "testing"])
def client(request: pytest.FixtureRequest) -> Iterator[Client]:
    if request.param == "testing":
        with testing.connect(tools) as client:
            yield client
    else:
        endpoint = request.getfixturevalue("nodes").endpoints[1]
        yield from surfaces.connect(request.param, endpoint, timeout_s=WAIT_S)


@pytest.mark.parametrize("value", [None, 0, "", b"\xff", {"report": "all good"}])
def test_python_gets_it_after_the_items(client: Client, value: Any) -> None:
    stream = client.stream("steps", value=value)
    assert (next(stream), stream.result) == (1, None)
    assert (list(stream), stream.result, stream.number) == ([2], value, 1)


def test_it_is_converted_like_a_result(client: Client) -> None:
    typed, array, late = client.stream(tools.report), client.stream("zeros"), client.stream("prepared")
    assert (list(typed), typed.result) == ([1], tools.Report(steps=1))
    assert (list(array), array.result.tolist()) == ([1], [0, 0])
    assert (list(late), late.result) == ([1, 2], "late")


@pytest.mark.parametrize("pool", JOURNALS)
@pytest.mark.parametrize("node", [1, 2])
def test_only_a_caller_that_asks_gets_another_chunk(nodes: LocalCluster, node: int, pool: str) -> None:
    request = pb.ExecuteToolRequest(tool_name="steps", metadata={"pool": pool})
    request.parameters["value"].CopyFrom(_encoding.encode("done")[0])
    stream = bridge_stub(nodes.endpoints[node - 1]).ExecuteStreamingTool
    assert [chunk.data for chunk in stream(request)] == [b"1", b"2"]
    request.with_result = True
    *items, last = stream(request)
    assert [chunk.data for chunk in items] == [b"1", b"2"]
    assert _encoding.decode(last.result.result) == "done"


def events(api: Api, tool: str, body: Any = None, **query: str) -> list[Any]:
    with api.follow(f"POST stream/{tool}", body, **query) as received:
        return list(received)


def test_http_has_it_in_the_end_event(nodes: LocalCluster) -> None:
    api = Api.of(nodes, 2)
    *items, end = events(api, "zeros", pool="outcome")
    assert ([item.data for item in items], end.event, end.data) == ([1], "end", {"result": [0, 0]})
    assert events(api, "steps")[-1].data == {}


def test_a_resumed_stream_has_it_or_says_why_not(nodes: LocalCluster) -> None:
    def resumed(**arguments: Any) -> tuple[Any, list[Any]]:
        first, *_, end = events(Api.of(nodes, 1), "steps", arguments, pool="full")
        return end.data["result"], events(Api.of(nodes, 2).having(last_event_id=first.id), "steps")

    value, (item, end) = resumed(value="done")
    assert (value, item.data, end.data) == ("done", 2, {"result": "done"})
    value, (item, end) = resumed(value="x", repeat=4 * VALUE_BYTES_MAX)
    assert (len(value), item.data, end.event) == (4 * VALUE_BYTES_MAX, 2, "problem")
    assert "too large for the log" in end.data["detail"]


def test_mcp_has_it_in_a_further_block(nodes: LocalCluster) -> None:
    mcp = Mcp(nodes.mcp_urls[1])
    result = mcp.call("report").result
    assert [json.loads(block["text"]) for block in result["content"]] == [[1], {"steps": 1}]
    assert result["structuredContent"] == {"result": [1], "returned": {"steps": 1}}
    assert mcp.value("steps") == {"result": [1, 2]}


def test_the_cli_keeps_it_out_of_the_chunks(nodes: LocalCluster) -> None:
    command = [os.environ["SNAKEPIT_BIN"], "call", "report", "--endpoints", nodes.endpoints[1]]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "1\n"
    assert 'the tool returned {"steps":1}' in done.stderr
