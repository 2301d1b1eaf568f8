"""One node with users, a low limit for values, and one origin whose pages may use it."""

import http.server
import os
import threading
import uuid

import pytest

from tests.api.client import Api
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster


@pytest.fixture(scope="package")
def origin():
    """The address of an empty page."""

    class Empty(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("content-type", "text/html")
            self.end_headers()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Empty) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture(scope="package")
def environment(tmp_path_factory, origin):
    """The settings of the nodes."""
    if not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program; scripts/test sets it")
    key = str(tmp_path_factory.mktemp("api") / "node.key")
    snakepit("cluster", "keygen", key)
    return {
        "SNAKEPIT_NODE__KEY": key,
        "SNAKEPIT_LISTEN__WEB_ORIGINS": f"https://app.example, {origin}/",
        "SNAKEPIT_LIMITS__VALUE_BYTES_MAX": "65536",
    }


@pytest.fixture(scope="package")
def nodes(environment):
    # The second worker takes the calls after a test has killed the first.
    with local_cluster(adapter="tests.api.tools", workers=2, environment=environment) as cluster:
        yield cluster


@pytest.fixture
def api(nodes):
    return Api.of(nodes)


@pytest.fixture
def session(api):
    """Requests on a new session."""
    session = api.at(session=f"s-{uuid.uuid4().hex}")
    session("PUT session")
    return session
