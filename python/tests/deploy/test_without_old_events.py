"""Live work goes on while the old events are out of reach."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import grpc
import pytest
from google.protobuf.message import Message

from snakepit import Client, LocalCluster, errors
from snakepit._local import _ports
from snakepit._proto.cluster_v1_pb2 import ListSessionsRequest
from snakepit._proto.session_v1_pb2 import GetJobRequest, SessionView, ViewSessionRequest
from snakepit_bridge_pb2 import DeleteVariableRequest, WatchVariablesRequest
from tests.api.client import Api
from tests.client.test_long_lists import disturbed
from tests.deploy.projects import Deployer, version
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

MORE_TOOLS = """
    @tool
    def steps(self, folder: str) -> str:
        answer = pay(folder)
        if not pathlib.Path(folder, "open").exists():
            raise RetryLater(0.2)
        return answer

from snakepit import RetryLater, step

@step
def pay(folder: str) -> str:
    with open(pathlib.Path(folder, "paid"), "a") as file:
        file.write("x")
    return "answer"
"""
LOCAL_BYTES = 200_000
ITEMS = [str(number).ljust(300_000, "x") for number in range(8)]
# Together, they are too large for the first read of a watch.
LARGE = {f"a{number}": str(number).ljust(950_000, "x") for number in range(10)}


def project(name: str) -> dict[str, str | bytes]:
    files = version(name)
    return files | {"app.py": f"{files['app.py']}{MORE_TOOLS}"}


def lose_old_events(cluster: LocalCluster, client: Client, archive: Path) -> None:
    """Let the node drop all events so far, and restart it without its archive."""
    filler, position = client.create_session("filler"), cluster.status()[0]["position"]

    def has_dropped() -> bool:
        filler["noise"] = os.urandom(LOCAL_BYTES // 4).hex()
        return cluster.status()[0]["dropped_position"] >= position

    wait_until(has_dropped)
    cluster.stop()
    archive.rename(archive.with_name("away"))
    cluster.start()


def delete_once(cluster: LocalCluster, name: str) -> None:
    request = DeleteVariableRequest(session_id="s", variable_identifier=name)
    stub = bridge_stub(cluster.endpoints[0])
    stub.DeleteVariable(request, timeout=WAIT_S, metadata=[("x-snakepit-request-id", f"delete-{name}")])


def send(cluster: LocalCluster, method: str, request: Message) -> bytes:
    """Send a request once. Clients would retry it until their timeout."""
    with grpc.insecure_channel(cluster.endpoints[0]) as channel:
        return channel.unary_unary(f"/snakepit.{method}")(request.SerializeToString(), WAIT_S)


def console_view(cluster: LocalCluster) -> SessionView:
    request = ViewSessionRequest(session_id="s", value_chars_max=100)
    return SessionView.FromString(send(cluster, "session.v1.Sessions/ViewSession", request))


def test_live_work_needs_no_old_events(tmp_path: Path) -> None:
    deployer, archive = Deployer(tmp_path), tmp_path / "archive"
    archive.mkdir()
    settings = {"SNAKEPIT_LIMITS__VALUE_BYTES_MAX": str(1 << 20), "SNAKEPIT_RAFT__LOG_ENTRIES_KEPT": "0"}
    settings |= {
        "SNAKEPIT_ARCHIVE__URL": str(archive),
        "SNAKEPIT_ARCHIVE__INTERVAL_S": "1",
        "SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX": str(LOCAL_BYTES),
    }
    with contextlib.ExitStack() as stack:
        cluster = local_cluster(
            dir=tmp_path / "cluster",
            base_port=_ports.reserve_base(2, stack),
            environment=deployer.node_environment | settings,
        )
        deployer.endpoints = stack.enter_context(cluster).endpoints
        client = stack.enter_context(cluster.connect(timeout_s=WAIT_S))
        first, _ = deployer.deploy(project("v1")), deployer.deploy(project("v2"))
        session, sealed = client.create_session("s"), client.create_session("sealed:s", subject="ada")
        for name, value in LARGE.items():
            session[name] = value
        for item in ITEMS:
            session.append("long", item)
        session.append("short", 1)
        session["value"] = "deleted"
        delete_once(cluster, "value")
        session["value"] = "old"
        client.call_with("atomic", {"name": "once"}, session, idempotency_key="key")
        done = session.submit("atomic", name="done")
        done.result(WAIT_S)
        old_position = done.status().position
        stepping = sealed.submit("steps", folder=str(tmp_path))
        wait_until(lambda: stepping.status().attempt > 1)
        client.pause_jobs()
        wait_until(lambda: stepping.status().state != "running")
        session.submit("atomic", name="cron", job_name="cron", cron="0 0 29 2 *")

        lose_old_events(cluster, client, archive)
        # Neither "no such job" nor a shorter list would be true.
        for method, request in [
            ("session.v1.Jobs/GetJob", GetJobRequest(session_id="s", name="old", with_history=True)),
            ("cluster.v1.Cluster/ListSessions", ListSessionsRequest(pattern="s", idle_ms_min=1)),
        ]:
            with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*only in the archive"):
                send(cluster, method, request)
        # Clients would take an accepted watch for a success, and reconnect forever.
        resumed = WatchVariablesRequest(session_id="s", after_position=old_position)
        updates = bridge_stub(cluster.endpoints[0]).WatchVariables(resumed, timeout=WAIT_S)
        with pytest.raises(grpc.RpcError, match=r"(?s)UNAVAILABLE.*only in the archive"):
            next(updates)
        assert "x-snakepit-index" not in dict(updates.initial_metadata())
        Api.of(cluster).problem(503, "GET watch", session="s", last_event_id=f"{old_position}.1")
        deployer.ask("log", "checkpoint")
        wait_until(lambda: all(cluster.status()[0]["pinned_bytes"][it] for it in ("open_jobs", "subjects")))

        variables = {each.name: each for each in console_view(cluster).variables}
        assert (variables["short"].value_json, variables["long"].length) == ("[1]", len(ITEMS))
        assert not variables["value"].HasField("cause")

        assert disturbed(session, lambda number: session.append("long", number))["long"] == ITEMS
        expected = dict(session.items())
        with session.watch() as watch:
            initial = [next(watch)]
            session.append("short", 2)
            initial += [next(watch) for _ in range(len(expected) - 1)]
        assert {update.name: update.value for update in initial} == expected

        shown = deployer.ask("job", "show", done.id)
        assert (shown["state"], "unavailable" in shown["hidden"]) == ("succeeded", True)
        assert deployer.ask("job", "show", "cron@s")["arguments"] == {"name": "cron"}
        shown = deployer.ask("job", "show", stepping.id)
        assert (shown["arguments"], "earlier attempts" in shown["hidden"]) == (
            {"folder": str(tmp_path)},
            True,
        )
        assert [job.arguments for job in session.jobs(arguments=True) if job.id == done.id] == [None]

        with pytest.raises(errors.Unknown):
            client.call_with("atomic", {"name": "once"}, session, idempotency_key="key", timeout_s=2)
        with pytest.raises(grpc.RpcError, match="its first attempt was not found"):
            delete_once(cluster, "value")
        # A recent request still gets its stored answer.
        session["fresh"] = 1
        delete_once(cluster, "fresh")
        delete_once(cluster, "fresh")
        assert (session.variable("once").version, session["value"]) == (1, "old")

        assert deployer.ask("release", "rollback", first)["release"] == first
        assert client.call("about").value["version"] == "v1"

        # The new node gets a snapshot, installs the release, and finishes the job.
        client.resume_jobs()
        client.pause_jobs(node=1)
        cluster._running.run("add")
        wait_until(lambda: stepping.status().node_id == 2)
        (tmp_path / "open").touch()
        assert (stepping.result(WAIT_S), (tmp_path / "paid").read_text()) == ("answer", "x")
