"""Tests that real MCP clients keep their sessions while nodes die.

Each client connects once, to a load balancer, and never learns which node responds.
"""

from __future__ import annotations

import contextlib
from urllib.parse import urlsplit

from tests.mcp.clients import balancer, packages
from tests.mcp.clients.programs import start
from tests.support.mcp_node import LEGACY, MODERN, Mcp
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes


def test_sessions_survive_the_death_of_two_nodes() -> None:
    revisions = {
        "mcp-2": MODERN,
        "mcp-2-legacy": LEGACY,
        "mcp-1": LEGACY,
        "fastmcp": MODERN,
        "typescript": LEGACY,
    }
    # Installing takes both cores, which could cause elections.
    packages.javascript()
    packages.mcp_1()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(
            local_cluster(3, adapter="tests.mcp.mcp_tools", workers=1, quick_elections=True)
        )
        urls = dict(enumerate(cluster.mcp_urls, 1))
        first = cluster.leader()
        order = [first, *(node for node in urls if node != first)]
        ports, connected = {node: urlsplit(urls[node]).port or 0 for node in order}, []
        port = stack.enter_context(balancer.run(list(ports.values()), connected))
        clients = [stack.enter_context(start(name, f"http://127.0.0.1:{port}/mcp")) for name in revisions]
        assert {client.name: client.read() for client in clients} == revisions
        sessions = {client: client.value("create_session")["session_id"] for client in clients}

        def add_everywhere(total: int) -> None:
            for client, session_id in sessions.items():
                assert client.value("add", session_id=session_id) == {"total": total}, client.name

        def kill(node: int) -> None:
            """No client resends a call on a kept connection that the balancer closes too late."""
            cluster.kill(node)
            wait_until(lambda: ports[node] not in connected)

        add_everywhere(1)
        kill(order[0])
        add_everywhere(2)
        cluster.start(order[0])
        wait_until(lambda: "result" in Mcp(urls[order[0]]).call("echo", value=1).messages[-1])
        kill(order[1])
        add_everywhere(3)

        with cluster.connect() as reader:
            for client, session_id in sessions.items():
                nodes = [version.cause.node for version in reader.session(session_id).history("total")]
                assert nodes[::-1] == order, client.name
        for client in clients:
            assert client.call("test_image_content")["content"][0]["mimeType"] == "image/png", client.name
            assert client.call("test_error_handling")["isError"], client.name
            result = client.call("test_tool_with_progress")
            assert result["structuredContent"] == {"result": ["one", "two", "three"]}, client.name
            assert result["progress"] == ["one", "two", "three"], client.name
