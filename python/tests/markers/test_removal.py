"""A marker takes every route into the log. After a removal, each is gone, or the output names its kind."""

import contextlib
import os

import pytest

from snakepit.errors import ToolError
from snakepit_bridge_pb2 import DeleteVariableRequest
from tests.deploy.projects import Deployer, version
from tests.jobs.nodes import pool_of, state_at_end
from tests.markers import removal_tools
from tests.markers.compressed import in_files, mark
from tests.support.real_nodes import bridge_stub, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

# Both options remove these, because they belong to the session.
OF_SESSION = {
    *("session id", "session metadata", "variable name", "value", "earlier value", "write metadata", "item"),
    *("access rule", "program", "principal", "request id", "idempotency key", "job name", "job error"),
    *("job argument", "restart argument", "job output", "job result", "step argument", "step result"),
    *("step error", "child argument", "child result", "question", "answer", "cancelled job"),
    *("call argument", "call result", "call error", "chunk", "keyed result", "batched caller"),
    "result after the session's end",
}
# Only --remove-before removes these.
OLD = {
    *("expired value", "global program", "sessionless argument", "sessionless result", "sessionless error"),
    *("sessionless chunk", "sessionless caller"),
}
# These survive. The command's output must have this text for each.
SURVIVORS = {
    "overwritten in a live session": "overwritten",
    "forked value": "fork",
    "result for another session": "journal",
    "job without a session": "jobs without a session",
    "stored response": "stored response",
    "live global program": "global program",
    "pool env": "env",
    "removed pool env": "env",
    "release source": "release",
    "subject name": "subject",
    "user name": "user",
}
# --remove-before removes these survivors once they are a week old.
WEEK_OLD = {"job without a session", "stored response"}
ALL = {*OF_SESSION, *OLD, *SURVIVORS}


def plant_in_session(client, session, address):
    name = mark("variable name")
    session[name] = mark("earlier value")
    session.set(name, mark("value"), metadata={"note": mark("write metadata")})
    session.append("list", mark("item"))
    session.set_access("list", {"read": {"tools": [mark("access rule")]}, "write": {}})
    session.programs.put("program", mark("program"))
    session.with_options(principal=mark("principal"))["x"] = 1
    request = DeleteVariableRequest(session_id=session.id, variable_identifier="x")
    bridge_stub(address).DeleteVariable(request, metadata=[("x-snakepit-request-id", mark("request id"))])
    job = session.submit("everything", job_name="everything", value=mark("job argument"))
    wait_until(lambda: job.status().questions)
    session.with_options(principal="approver").job(job.name).answer(
        job.status().questions[0].id, mark("answer")
    )
    job.result(WAIT_S)
    assert state_at_end(session.submit("raises", job_name=mark("job name"), name="job error")) == "failed"
    session.submit("returns", name="", value=mark("cancelled job"), delay_s=3600)
    arguments = {"name": "call result", "value": mark("call argument")}
    client.call_with("returns", arguments, session, pool="full")
    key = mark("idempotency key")
    client.call_with("returns", {"name": "keyed result"}, session, pool="full", idempotency_key=key)
    with contextlib.suppress(ToolError):
        client.call_with("raises", {"name": "call error"}, session, pool="full")
    list(client.stream_with("streams", {"name": "chunk"}, session, pool="full"))
    client.call_with("reads", {}, session, pool="batched", principal=mark("batched caller"))
    wait_until(lambda: list(client.log(principal=mark("batched caller"))))


def plant_elsewhere(client):
    client.create_session("expires", ttl_s=2)["x"] = mark("expired value")
    client.programs.put("deleted", mark("global program"))
    client.programs.delete("deleted")
    client.call_with(
        "returns", {"name": "sessionless result", "value": mark("sessionless argument")}, pool="full"
    )
    with contextlib.suppress(ToolError):
        client.call_with("raises", {"name": "sessionless error"}, pool="full")
    list(client.stream_with("streams", {"name": "sessionless chunk"}, pool="full"))
    client.call_with("returns", {"name": ""}, pool="batched", principal=mark("sessionless caller"))

    live = client.create_session("live")
    live["x"] = mark("overwritten in a live session")
    live["x"] = ""
    live.submit("parent", other="other").result(WAIT_S)
    client.submit("returns", name="job without a session").result(WAIT_S)
    client.call_with("returns", {"name": "stored response"}, pool="full", idempotency_key="key")
    client.programs.put("kept", mark("live global program"))
    client.put_pool("removed", {"adapter": "none", "size": 0, "env": {"A": mark("removed pool env")}})
    client.remove_pool("removed")
    client.create_session("sealed:ann", subject=mark("subject name")).delete_session()
    wait_until(lambda: list(client.log(principal=mark("sessionless caller"))))
    wait_until(lambda: list(client.log(events=["SessionExpired"])))


def use_archive(site, name):
    (site.folder / name).mkdir()
    site.set(SNAKEPIT_ARCHIVE__URL=str(site.folder / name))


@pytest.mark.timeout(600)
def test_each_marker_is_gone_or_its_kind_is_named(site):
    deployer = Deployer(site.folder)
    site.set(**deployer.node_environment, SNAKEPIT_ARCHIVE__INTERVAL_S="1")
    site.run("cluster", "keygen", "node.key")
    site.set(SNAKEPIT_ARCHIVE__LOCAL_BYTES_MAX="200000", SNAKEPIT_NODE__KEY=str(site.folder / "node.key"))
    use_archive(site, "old-archive")
    site.found("old")
    deployer.endpoints = [site.nodes[0].address]
    with site.connect() as client:
        pool = pool_of(removal_tools, 1) | {"concurrency": "thread", "slots": 4}
        client.put_pool("full", pool | {"journal": "full", "env": {"A": mark("pool env")}})
        client.put_pool("batched", pool | {"journal": "outcome"})
        session = client.create_session(mark("session id"), metadata={"note": mark("session metadata")})
        client.create_session("other")["x"] = mark("forked value")
        site.json("session", "fork", "other", "--at", "0s", "--as", "fork")
        plant_in_session(client, session, site.nodes[0].address)
        plant_elsewhere(client)
        deployer.deploy(version(mark("release source")))
        site.json("user", "add", mark("user name"))
        site.json("user", "rm", mark("user name"))
        client.call_with("outlives", {}, session, pool="full")
        client.session("other").delete_session()
        position = site.json("log", "checkpoint")["size"]
        assert {name for name in ALL if site.json("log", "search", mark(name))} == ALL

        def has_dropped():
            client.session("live")["noise"] = os.urandom(25_000).hex()
            return site.json("cluster", "status")[0]["dropped_position"] >= position

        wait_until(has_dropped)
    site.json("backup", "old-backup", "--keys", "old-keys", "--config", site.nodes[0].settings)
    [old] = site.stop()
    assert in_files(ALL, site.folder / "old-backup") == in_files(ALL, site.folder / "old-archive") == ALL

    for name, days, option, gone in [
        ("incident", 0, ["--remove-session", session.id, "--remove-session", "other"], OF_SESSION),
        ("policy", 0, ["--remove-before", "0s"], OF_SESSION | OLD),
        ("later", 8, ["--remove-before", "0s"], OF_SESSION | OLD | WEEK_OLD),
    ]:
        site.clock.advance(days * 86400)
        output = site.text("restore", "old-backup", *option, "--dry-run")
        assert [kind for kind, text in SURVIVORS.items() if text not in output] == []
        assert "rotate" in output
        use_archive(site, f"{name}-archive")
        site.restore(name, old, *option)
        site.grow(name)
        site.json("backup", f"{name}-backup", "--keys", f"{name}-keys", "--config", site.nodes[0].settings)
        wait_until(lambda: any(site.folder.glob(f"{name}-archive/*.index")))  # noqa: B023
        for folder in (*site.stop(), site.folder / f"{name}-backup", site.folder / f"{name}-archive"):
            assert in_files(gone, folder) == set(), folder
        assert in_files(ALL, site.folder / f"{name}-backup") == ALL - gone
