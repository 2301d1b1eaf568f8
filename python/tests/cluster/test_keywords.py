"""Nothing that a caller writes is ignored, or read in two ways. A node and `snakepit.testing` agree."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from snakepit import CallOptions, JobOptions, LocalCluster, errors, testing
from snakepit._client._constraints import CONSTRAINTS
from snakepit._proto import snakepit_bridge_pb2 as pb
from tests.cluster import keyword_tools
from tests.support import surfaces
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter=keyword_tools.__name__, workers=1) as cluster:
        yield cluster


@pytest.fixture(params=["sync", "async", "testing"])
def client(node: LocalCluster, request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "testing":
        with testing.connect(keyword_tools) as client:
            yield client
    else:
        yield from surfaces.connect(request.param, node.endpoints, timeout_s=WAIT_S)


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(uuid.uuid4().hex)


def test_a_clash_is_refused_before_any_effect(client: Any, session: Any) -> None:
    for name, request in (
        ("timeout_s", lambda: client.call("probe", session, timeout_s=50)),
        ("timeout_s", lambda: client.call("probe", session, timeout_s=50, idempotency_key="k")),
        ("metadata", lambda: client.call("probe", session, metadata={"a": "b"})),
        ("pool", lambda: client.call("probe", session, pool="default")),
        ("pool", lambda: client.call("probe", session, pool="heated")),
        ("timeout_s", lambda: client.call("durable_probe", session, timeout_s=50)),
        ("timeout_s", lambda: list(client.stream("durable_probe", session, timeout_s=50))),
        ("retries", lambda: session.submit("durable_probe", retries=2)),
    ):
        with pytest.raises(errors.Invalid, match=f"{name} is both an option and a parameter.*options="):
            request()
    assert not list(session.jobs())
    options = CallOptions(idempotency_key="k")
    assert client.call("probe", session, options=options, timeout_s=0).value == [0, "", None]
    assert session.submit("durable_probe", options=JobOptions(), retries=2).result() == [7, 2]


def test_keywords_that_are_only_options_or_only_arguments(client: Any) -> None:
    assert client.call("anything", x=1, timeout_s=50, metadata={"a": "b"}).value == {"x": 1}
    assert client.call("probe", timeout_s=None, metadata={"page": 3}).value == [7, "", {"page": 3}]


def test_the_names_of_work_are_options_and_arguments(client: Any, session: Any) -> None:
    calls = [client.call("identified", session, idempotency_key="k", request_id="r") for _ in range(2)]
    assert [(call.value, call.recorded) for call in calls] == [
        (["k", "r", ""], False),
        (["k", "r", ""], True),
    ]
    job = session.submit("identified", job_name="n")
    assert (job.name, job.result()) == ("n", ["", "", "n"])


def test_a_tool_that_is_not_known_yet_is_checked_before_it_runs() -> None:
    with local_cluster(workers=0) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        clashing = client.submit("durable_probe", pool="late", retries=2)
        fitting = client.submit("durable_probe", pool="late", delay_s=0)
        client.put_pool("late", {"adapter": keyword_tools.__name__, "python": sys.executable, "size": 1})
        assert fitting.result(WAIT_S) == [7, -1]
        with pytest.raises(errors.SnakepitError, match="retries is both an option and a parameter"):
            clashing.result(WAIT_S)
        assert (clashing.status().state, clashing.status().attempt) == ("failed", 1)
        with pytest.raises(errors.Invalid, match="pool is both"):
            client.submit("probe", pool="heated")


def test_a_stored_job_is_found_in_spite_of_a_clash(node: LocalCluster) -> None:
    with node.connect(timeout_s=WAIT_S) as client:
        # A submit of 0.10.0 with these keywords has the same digest.
        stored = client.submit_with("durable_probe", {}, job_name="stored", retries=2)
        assert client.submit("durable_probe", job_name="stored", retries=2).id == stored.id
        with pytest.raises(errors.Invalid, match="retries is both"):
            client.submit("durable_probe", job_name="stored", retries=2, replace_job=True)


def test_jobs_without_safe_defaults_keep_their_rules() -> None:
    earlier = {"SNAKEPIT_RAFT__MACHINE_VERSION_MAX": "17"}
    with (
        local_cluster(adapter=keyword_tools.__name__, environment=earlier) as cluster,
        cluster.connect(timeout_s=WAIT_S) as client,
    ):
        assert client.create_session("s").submit("parent").result(WAIT_S) == [7, 2]
        assert client.submit("caller").result(WAIT_S) == [50, "", None]
        for tool in ("client_in_job", "client_in_step"):
            *values, named = client.submit(tool).result(WAIT_S)
            assert values == [[50, "", None], [[50, -1]], ""]
            assert client.job(named).result(WAIT_S) == [7, 2]


@pytest.mark.parametrize("tool", ["client_in_job", "client_in_step"])
def test_the_own_client_of_a_new_job_cannot_send_a_clash(node: LocalCluster, tool: str) -> None:
    with node.connect(timeout_s=WAIT_S) as client, pytest.raises(errors.SnakepitError, match="is both"):
        client.submit(tool).result(WAIT_S)


def test_a_workflow_cannot_submit_a_clash(session: Any) -> None:
    with pytest.raises(errors.SnakepitError, match="retries is both an option and a parameter"):
        session.submit("parent").result(WAIT_S)


def test_the_stream_of_a_durable_tool_is_a_job(client: Any, session: Any) -> None:
    for _ in range(2):
        events = client.stream("flaky", session, idempotency_key="k").events()
        assert [event.value for event in events if event.kind == "item"] == [2, b"\xff"]
    assert [(job.state, job.attempt) for job in session.jobs()] == [("succeeded", 2)]


def test_a_durable_stream_needs_no_generator(client: Any) -> None:
    for tool, items in (("mapped", ["0", "1", "2"]), ("mapped_later", ["0", "1", "2"]), ("single", [1])):
        stream = client.stream(tool)
        assert list(stream) == items
        assert stream.job_id


def test_a_client_that_cannot_follow_jobs_gets_chunks(node: LocalCluster) -> None:
    with grpc.insecure_channel(node.endpoints[0]) as channel:
        method = channel.unary_stream(
            "/snakepit.bridge.BridgeService/ExecuteStreamingTool",
            pb.ExecuteToolRequest.SerializeToString,
            pb.ToolChunk.FromString,
        )
        chunks = method(pb.ExecuteToolRequest(tool_name="flaky"), timeout=WAIT_S)
        assert [(chunk.data, dict(chunk.metadata)) for chunk in chunks] == [
            (b"2", {}),
            (b"\xff", {"content_type": "application/octet-stream"}),
        ]
        received: list[int] = []
        with pytest.raises(grpc.RpcError) as raised:
            received.extend(
                json.loads(chunk.data) for chunk in method(pb.ExecuteToolRequest(tool_name="broken"), WAIT_S)
            )
    # The retry can begin before the first item is read, but items of two attempts never mix.
    assert received in ([1], [2])
    assert ("runs again" if received == [1] else "no luck") in str(raised.value.details())


def test_a_job_ends_with_a_client_that_cannot_return_to_it(node: LocalCluster) -> None:
    with node.connect(timeout_s=WAIT_S) as client, grpc.insecure_channel(node.endpoints[0]) as channel:
        method = channel.unary_stream(
            "/snakepit.bridge.BridgeService/ExecuteStreamingTool",
            pb.ExecuteToolRequest.SerializeToString,
            pb.ToolChunk.FromString,
        )

        def start(session_id: str, **metadata: str) -> Any:
            client.create_session(session_id)
            request = pb.ExecuteToolRequest(tool_name="endless", session_id=session_id, metadata=metadata)
            return method(request, WAIT_S)

        def states(session_id: str) -> list[str]:
            return [job.state for job in client.session(session_id).jobs()]

        chunks = start("left")
        next(chunks)
        chunks.cancel()
        wait_until(lambda: states("left") == ["cancelled"])

        with pytest.raises(grpc.RpcError) as raised:
            list(start("late", timeout_ms="500"))
        assert raised.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        wait_until(lambda: states("late") == ["cancelled"])

        with pytest.raises(grpc.RpcError, match="continues"):
            list(start("keyed", timeout_ms="500", idempotency_key="k"))
        [job] = client.session("keyed").jobs()
        assert job.state in ("ready", "running")
        client.job(job.id).cancel()


def test_a_constraint_that_the_type_does_not_check_is_refused(session: Any) -> None:
    for value, constraints, valid in ((1, {"minimum": 0}, "min, max"), ("a", {"max": 5}, "min_length")):
        with pytest.raises(errors.Invalid, match=f"no constraint {min(constraints)}.*valid names: {valid}"):
            session.register("x", value, constraints=constraints)
    assert session.names() == []


def test_the_cli_knows_the_same_constraints(node: LocalCluster) -> None:
    for kind, names in CONSTRAINTS.items():
        line = ["var", "register", "x", "null", "-s", "s", "--type", kind, "--constraints", '{"odd": 1}']
        done = subprocess.run(
            [os.environ["SNAKEPIT_BIN"], *line, "--endpoints", node.endpoints[0]],
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 2
        assert f"valid names: {', '.join(names) or 'none'}\n" in done.stderr
