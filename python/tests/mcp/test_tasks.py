"""Tests of durable tools over MCP: as tasks, and for clients that do not know tasks."""

from __future__ import annotations

import base64
import re
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from snakepit import LocalCluster
from tests.mcp.clients import programs, switch
from tests.support.mcp_node import CAPABILITIES, LEGACY, MODERN, Json, Mcp, Reply, reply, snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes
TASKS = "io.modelcontextprotocol/tasks"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    key = str(tmp_path_factory.mktemp("tasks") / "node.key")
    snakepit("cluster", "keygen", key)
    environment = {"SNAKEPIT_NODE__KEY": key}
    with local_cluster(2, adapter="tests.mcp.durable_tools", workers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture
def nodes(cluster: LocalCluster) -> list[Mcp]:
    return [Mcp(url) for url in cluster.mcp_urls]


def with_tasks(mcp: Mcp, method: str, params: Json) -> Reply:
    """Send a request of a client that knows tasks."""
    message = mcp.message(method, params)
    message["params"]["_meta"][CAPABILITIES] = {"extensions": {TASKS: {}}}
    name = {"Mcp-Name": params["taskId"]} if "taskId" in params and "Mcp-Name" not in mcp.headers else {}
    return mcp.with_headers(name).post(message)


def start(mcp: Mcp, tool: str, **arguments: str) -> str:
    task = with_tasks(mcp, "tools/call", {"name": tool, "arguments": arguments}).result
    assert (task["resultType"], task["status"]) == ("task", "working")
    assert datetime.fromisoformat(task["createdAt"][:19])
    return str(task["taskId"])


def get(mcp: Mcp, task_id: str) -> Json:
    return with_tasks(mcp, "tasks/get", {"taskId": task_id}).result


def result_of(mcp: Mcp, task_id: str) -> Json:
    wait_until(lambda: get(mcp, task_id)["status"] == "completed")
    return dict(get(mcp, task_id)["result"])


def test_each_node_reports_progress_and_result(nodes: list[Mcp], gate: Gate) -> None:
    task_id = start(nodes[0], "hold", path=gate.path)
    assert re.fullmatch(r"[0-9a-f]{32}@.+", task_id)
    wait_until(lambda: all(get(node, task_id).get("statusMessage") == "waiting" for node in nodes))
    update = with_tasks(nodes[1], "tasks/update", {"taskId": task_id, "inputResponses": {}})
    assert update.result["resultType"] == "complete"
    assert get(nodes[1], task_id)["status"] == "working"
    gate.open()
    for node in nodes:
        assert result_of(node, task_id)["structuredContent"] == {"result": "done"}


def test_a_task_lives_as_long_as_its_session_keeps_its_job(nodes: list[Mcp]) -> None:
    mcp, hour_ms = nodes[0], 3_600_000
    for ttl_s, expected_ms in [(3600, hour_ms), (30 * 86400, 7 * 24 * hour_ms)]:
        session = mcp.value("create_session", ttl_s=ttl_s)
        created = with_tasks(mcp, "tools/call", {"name": "count", "arguments": session}).result
        result_of(mcp, created["taskId"])
        for task in (created, get(mcp, created["taskId"])):
            assert task["ttlMs"] == pytest.approx(expected_ms, abs=hour_ms / 2)


def test_a_failed_job_is_a_completed_task(nodes: list[Mcp]) -> None:
    result = result_of(nodes[1], start(nodes[0], "fail"))
    assert result["isError"]
    assert result["content"][0]["text"] == "ValueError: as asked"


def test_a_cancelled_task_has_ended(nodes: list[Mcp], gate: Gate) -> None:
    task_id = start(nodes[0], "hold", path=gate.path)
    for _ in range(2):
        assert with_tasks(nodes[1], "tasks/cancel", {"taskId": task_id}).result["resultType"] == "complete"
        assert get(nodes[0], task_id)["status"] == "cancelled"
    assert "cancelled" in nodes[0].failure("wait_for_job", job_id=task_id)


def test_wrong_requests(nodes: list[Mcp]) -> None:
    mcp = nodes[0]
    task_id = start(mcp, "fail")
    for method in ("tasks/get", "tasks/update", "tasks/cancel"):
        for unknown in ("nonsense", "x" + task_id, task_id + "x"):
            assert with_tasks(mcp, method, {"taskId": unknown}).fault == (200, -32602), (method, unknown)
        named = mcp.with_headers({"Mcp-Name": task_id})
        assert named.request(method, {"taskId": task_id}).fault == (400, -32021)
        assert with_tasks(named, method, {"taskId": "x" + task_id}).fault == (400, -32020)
        assert Mcp(mcp.url, LEGACY).request(method, {"taskId": task_id}).fault == (200, -32601)
    encoded = f"=?base64?{base64.b64encode(task_id.encode()).decode()}?="
    assert get(mcp.with_headers({"Mcp-Name": encoded}), task_id)["taskId"] == task_id
    missing = with_tasks(mcp, "tools/call", {"name": "count", "arguments": {"session_id": "gone"}}).result
    assert missing["isError"]
    assert "create_session" in missing["content"][0]["text"]


@pytest.mark.parametrize("revision", [MODERN, LEGACY])
def test_other_clients_wait_for_the_result(cluster: LocalCluster, revision: str) -> None:
    nodes = [Mcp(url, revision) for url in cluster.mcp_urls]
    session_id = nodes[0].value("create_session")["session_id"]
    assert [node.value("count", session_id=session_id)["result"] for node in nodes] == [1, 2]
    assert nodes[0].failure("fail") == "ValueError: as asked"


def test_a_job_continues_without_its_caller(cluster: LocalCluster, nodes: list[Mcp], gate: Gate) -> None:
    message = nodes[0].message("tools/call", {"name": "hold", "arguments": {"path": gate.path}})
    with cluster.connect() as client:
        with nodes[0].begin(message):
            wait_until(lambda: list(client.jobs(state="running")))
        [job] = client.jobs(state="running")
    gate.open()
    assert nodes[1].value("wait_for_job", job_id=job.id) == {"result": "done"}


@pytest.mark.parametrize(("name", "knows_tasks"), [("fastmcp-tasks", True), ("fastmcp", False)])
def test_fastmcp_gets_its_result(nodes: list[Mcp], name: str, knows_tasks: bool) -> None:
    with switch.run(*nodes) as (url, methods), programs.start(name, url) as client:
        assert client.read() == MODERN
        session_id = client.value("create_session")["session_id"]
        assert client.value("count", session_id=session_id) == {"result": 1}
        assert client.call("fail")["content"][0]["text"] == "ValueError: as asked"
    assert ("tasks/get" in methods) == knows_tasks


def test_wait_for_job(nodes: list[Mcp], mcp_cluster: LocalCluster, gate: Gate) -> None:
    def is_listed(mcp: Mcp) -> bool:
        return "wait_for_job" in {tool["name"] for tool in mcp.request("tools/list").result["tools"]}

    assert is_listed(nodes[0])
    assert not is_listed(Mcp(mcp_cluster.mcp_urls[0]))
    job_id = start(nodes[0], "hold", path=gate.path)
    unfinished = nodes[1].value("wait_for_job", job_id=job_id, wait_s=0)
    assert unfinished["job_id"] == job_id
    assert "wait_for_job" in unfinished["message"]
    gate.open()
    assert nodes[1].value("wait_for_job", job_id=job_id) == {"result": "done"}
    assert "no job" in nodes[1].failure("wait_for_job", job_id="nonsense")


def test_a_pool_that_starts_keeps_its_own_wait_for_job(mcp_cluster: LocalCluster, gate: Gate) -> None:
    folder = str(Path(__file__).parents[2])
    definition = {"adapter": "tests.mcp.own_waiter", "size": 1, "python": sys.executable, "cwd": folder}
    settings = {"env": {"START_GATE": gate.path}, "queue_timeout_ms": int(WAIT_S * 1000)}
    mcp = Mcp(mcp_cluster.mcp_urls[0])
    message = mcp.message("tools/call", {"name": "wait_for_job", "arguments": {"job_id": "42"}})
    with mcp_cluster.connect() as client:
        client.put_pool("own", definition | settings, force=True)
        try:
            wait_until(lambda: any(worker.pool == "own" for worker in client.workers()))
            with mcp.begin(message) as connection:
                gate.open()
                assert reply(connection).result["structuredContent"] == {"result": "own 42"}
        finally:
            client.remove_pool("own")
            wait_until(lambda: all(tool.name != "wait_for_job" for tool in client.tools()))


def test_each_request_needs_the_rights_for_the_job(cluster: LocalCluster, gate: Gate) -> None:
    def user(name: str, *options: str) -> Mcp:
        line = snakepit("user", "add", name, *options, "--endpoints", cluster.endpoints[0])
        token = urlsplit(line.strip()).username
        return Mcp(cluster.mcp_urls[0], headers={"Authorization": f"Bearer {token}"})

    ann, bob, eve = user("ann"), user("bob"), user("eve", "--sessions", "eve/*")
    task_id = start(ann, "hold", path=gate.path)
    for other in (bob, eve):
        for method in ("tasks/get", "tasks/update", "tasks/cancel"):
            assert with_tasks(other, method, {"taskId": task_id}).status == 403, method
    gate.open()
    assert result_of(ann, task_id)["structuredContent"] == {"result": "done"}
    assert "done" not in bob.failure("wait_for_job", job_id=task_id)

    # Who shares the session sees that the job has ended, but not its result.
    shared = start(ann, "count", session_id=ann.value("create_session")["session_id"])
    assert result_of(ann, shared)["structuredContent"] == {"result": 1}
    hidden = result_of(bob, shared)
    assert hidden["isError"]
    assert "only to the user who submitted it" in hidden["content"][0]["text"]

    snakepit("user", "rm", "ann", "--endpoints", cluster.endpoints[0])
    wait_until(lambda: with_tasks(ann, "tasks/get", {"taskId": task_id}).status == 401)
