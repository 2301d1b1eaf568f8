"""The errors of real libraries reach a workflow's handlers, but their requests never reach the log."""

import contextlib
import os
import types

import pytest

import snakepit
from snakepit.errors import ToolError
from tests.differential.test_releases import RELEASES, ROOT, extract
from tests.jobs.nodes import Nodes, wait_for_state
from tests.manual.examples import examples_of
from tests.markers import search, services
from tests.mcp.clients import packages
from tests.support.waiting import WAIT_S, wait_until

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
        run_workers(nodes, ROOT, snakepit.__version__)
        yield nodes


def run_workers(nodes, source, version):
    path = f"{source}/python/src{os.pathsep}{packages.pip('libraries')}"
    nodes.put_pool("main", types.ModuleType("tests.markers.library_tools"), 1, env={"PYTHONPATH": path})
    wait_until(
        lambda: len(list(nodes.client.workers())) == 1 and nodes.client.call("version").value == version
    )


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


@examples_of("docs/operations/security.md", "Secrets", "python")
def test_release_0_6_reads_new_failures_and_the_manual_finds_its_leaks(nodes, tmp_path, examples):
    new, old = map(nodes.client.create_session, ("new", "old"))
    job = new.submit("collects")
    wait_for_state(job, "waiting")
    extract(RELEASES["0.6.0"][0], tmp_path)
    run_workers(nodes, tmp_path, "0.6.0")
    new["go"] = old["go"] = True
    assert job.result(timeout_s=WAIT_S) == old.submit("collects").result(timeout_s=WAIT_S)

    leaked = search.in_events(nodes.client)
    assert leaked == {"cookie", *HANDLED} - {"with_grpc", "with_grpc_stream"}
    [recipe] = examples
    scope = {}
    exec(recipe.text, scope)
    for name in leaked:
        assert scope["sessions_with"](nodes.client, f"MARK0{name}0") == {"old"}
    old["bytes"] = [b"ann:MARK0encoded0"]
    assert scope["sessions_with"](nodes.client, "MARK0encoded0") == {"old"}
