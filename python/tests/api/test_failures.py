"""The HTTP API while pools are broken, nodes stop, and clusters are restored."""

import os
import signal

from snakepit import LocalCluster
from tests.api.client import Api
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes


def test_arguments_are_not_taken_without_their_schema():
    with local_cluster() as cluster:
        snakepit(
            "pool",
            "add",
            "late",
            "--adapter",
            "no_such_module",
            "--wait",
            "0",
            "--endpoints",
            cluster.endpoints[0],
        )
        for line in ("POST call/reverse", "POST submit/reverse"):
            assert not Api.of(cluster).problem(503, line, {"data": "YWI="})["maybe_done"]


def test_streams_of_a_node_that_stops_say_so():
    with local_cluster(adapter="tests.api.tools", workers=1) as cluster:
        api = Api.of(cluster)
        job = api("POST submit/echo", delay_ms=3_600_000)
        with api.follow("GET job/progress", **job) as progress, api.follow("GET events/follow") as log:
            os.kill(cluster.pids[0], signal.SIGTERM)
            assert [list(events)[-1].data["kind"] for events in (progress, log)] == ["unavailable"] * 2


def test_the_time_limit_of_a_call_holds_without_a_leader():
    environment = {"SNAKEPIT_LIMITS__REQUEST_TIMEOUT_MS": "300000"}
    # The default timeouts are short enough that the leader gives up its lease before the call.
    with LocalCluster(3, adapter="tests.api.tools", workers=1, environment=environment) as cluster:
        session = Api.of(cluster).at(session="s")
        session("PUT session")
        cluster.kill(2)
        cluster.kill(3)
        assert not session.send("POST call/add", timeout_ms=200).body["maybe_done"]


def test_no_tag_and_no_stream_outlives_a_restore(tmp_path, reserve_port):
    backup, folder, port = str(tmp_path / "backup"), str(tmp_path / "restored"), reserve_port()
    with local_cluster() as cluster:
        session = Api.of(cluster).at(session="s")
        session("PUT session")
        session("PUT variable", {"value": 1}, name="x")
        snakepit("backup", backup, "--endpoints", cluster.endpoints[0])
        undone = session("PUT variable", {"value": 2}, name="x")
        with session.follow("GET watch") as events:
            last = next(events).id
    options = ["--nodes", "1", "--workers", "0", "--base-port", str(port), "--detach"]
    snakepit("cluster", "up", "--dir", folder, "--from", backup, *options)
    try:
        x = Api(f"http://127.0.0.1:{port + 300}").at(session="s", name="x")
        new = x("PUT variable", {"value": 3})
        assert new["version"] == undone["version"]
        assert x.having(if_none_match=undone["etag"])("GET variable")["value"] == 3
        x.having(if_match=undone["etag"]).problem(412, "PUT variable", {"value": 4})
        x.having(if_match=new["etag"])("PUT variable", {"value": 4})
        x.having(last_event_id=last).problem(409, "GET watch")
    finally:
        snakepit("cluster", "down", "--dir", folder)
