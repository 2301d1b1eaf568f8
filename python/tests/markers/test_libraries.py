"""The errors of real libraries reach a workflow's handlers, but their requests never reach the log."""

import contextlib
import types

import pytest

from snakepit.errors import ToolError
from tests.jobs.nodes import Nodes
from tests.markers import search, services
from tests.mcp.clients import packages
from tests.support.waiting import WAIT_S

RESPONSE = [503, "3", "busy"]
STATUS = ["RESOURCE_EXHAUSTED", "busy", [["retry-after", "3"]]]
HANDLED = {
    "with_aiohttp": ["ClientResponseError", 503, "Service Unavailable", "3"],
    "with_httpx": ["HTTPStatusError", *RESPONSE],
    "with_requests": ["HTTPError", *RESPONSE],
    "with_no_connection": ["SSLError", "GET"],
    "with_webhook": ["SSLError", "POST"],
    "with_bad_header": ["LocalProtocolError", "GET"],
    "with_urllib": ["HTTPError", 503, "3"],
    "with_openai": ["InternalServerError", *RESPONSE, 503, "busy", "busy"],
    "with_openai_stream": ["APIError", "busy"],
    "with_botocore": ["ClientError", "ExpiredToken", "ListBuckets"],
    "with_pydantic": ["ValidationError", ["int_parsing", 0]],
    "with_settings": ["ValidationError", ["missing", "shop_region"]],
    "with_psycopg2": ["CheckViolation", "23514", "adult"],
    "with_bad_sql": ["UndefinedTable", "42P01"],
    "with_sqlalchemy": ["IntegrityError", True, "23514"],
    "with_hidden_parameters": ["IntegrityError", False],
    "with_subprocess": ["CalledProcessError", 3, "sh", "busy"],
    "with_grpc": ["_InactiveRpcError", *STATUS],
    "with_grpc_stream": ["_MultiThreadedRendezvous", *STATUS],
    "with_json": ["JSONDecodeError", 1],
    "with_wrappers": ["ExceptionGroup", 503],
}


@pytest.fixture(scope="module")
def environment():
    with services.running() as environment:
        yield environment


@pytest.fixture
def nodes(environment):
    with contextlib.ExitStack() as stack:
        nodes = Nodes(1, stack, environment)
        path = {"PYTHONPATH": str(packages.pip("libraries"))}
        nodes.put_pool("main", types.ModuleType("tests.markers.library_tools"), 1, env=path)
        yield nodes


def test_handlers_get_the_failure_and_nobody_gets_the_request(nodes):
    session = nodes.client.create_session("shop")
    for name, expected in HANDLED.items():
        assert session.submit("handles", name=name).result(timeout_s=WAIT_S) == expected
        with pytest.raises(ToolError) as caught:
            session.submit("gives_up", name=name).result(timeout_s=WAIT_S)
        assert caught.value.type == expected[0]
        assert f"in {name}" in caught.value.traceback
    session["control"] = b"MARK0control0"
    assert search.in_events(nodes.client) == search.in_files(nodes.cluster.dir) == {"control"}
