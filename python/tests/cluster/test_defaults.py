"""A stored write isn't changed or expired unasked, on a node and in memory."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import snakepit_bridge_pb2 as pb
from snakepit import Client, LocalCluster, Session, connect, errors, testing
from tests.cluster.command_tools import Commands
from tests.support import user_tools
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S

pytestmark = needs_nodes

DAY_S = 24 * 3600
FOREVER_S = 100 * 366 * DAY_S
# Each value could be converted to the type of the one before it.
VALUES = ["pending", False, 1, 0.0, 1234567890123456789, "7", 2.0, "true"]
WRITES: dict[str, Callable[[Session, Any], object]] = {
    "put": lambda session, value: session.put("x", value),
    "put by id": lambda session, value: session.put(session.variable("x").id, value),
    "set": lambda session, value: session.set("x", value),
    "batch": lambda session, value: session.update({"x": value}),
    "change": lambda session, value: session.change("x", lambda _: value),
}


@pytest.fixture(params=["memory", "node"])
def client(request: pytest.FixtureRequest, cluster: LocalCluster) -> Iterator[Client]:
    with testing.connect(user_tools) if request.param == "memory" else cluster.connect() as client:
        yield client


def new_id() -> str:
    return uuid.uuid4().hex


def ttl_of_bridge_session(cluster: LocalCluster) -> int:
    stub, session_id = bridge_stub(cluster.endpoints[0]), new_id()
    stub.InitializeSession(pb.InitializeSessionRequest(session_id=session_id), timeout=WAIT_S)
    return int(stub.GetSession(pb.GetSessionRequest(session_id=session_id), timeout=WAIT_S).ttl_seconds)


@pytest.mark.parametrize("subject", ["", "ann"])
def test_a_variable_stores_what_is_written(client: Client, subject: str) -> None:
    session = client.create_session(f"sealed:{new_id()}" if subject else new_id(), subject=subject)
    session["x"] = None
    for name, write in WRITES.items():
        for value in VALUES:
            write(session, value)
            assert repr(dict(session.items())) == repr({"x": value}), name
    session.register("typed", 0.0)
    session["typed"] = 5
    assert repr(session["typed"]) == "5.0"


@pytest.mark.parametrize("options", [(), ("--meta", "a=b")])
def test_the_command_stores_what_is_written(cluster: LocalCluster, options: tuple[str, ...]) -> None:
    with cluster.connect() as client:
        session = client.create_session(new_id())
        for text in ("pending", "false"):
            Commands(cluster.endpoints).run("var", "set", "x", text, "-s", session.id, *options)
        assert session["x"] is False


def test_a_session_expires_only_on_request(client: Client) -> None:
    assert client.create_session(new_id(), ttl_s=0).info().ttl_s == FOREVER_S
    session = client.create_session(new_id())
    assert session.info().ttl_s == FOREVER_S
    session.set_ttl(600)
    with pytest.raises(errors.Invalid, match="ttl_s is 0"):
        session.set_ttl(0)
    assert session.info().ttl_s == 600
    session.set_ttl(None)
    assert session.info().ttl_s == FOREVER_S
    with pytest.raises(errors.SessionNotFoundError):
        client.session("missing").set_ttl(600)


def test_close_deletes_nothing(client: Client) -> None:
    session = client.create_session(new_id())
    with pytest.raises(AttributeError, match=r"use delete_session\(\)"):
        session.close()  # type: ignore[attr-defined]
    assert session.delete_session()


def test_imports_and_programs_stay_and_bridge_sessions_get_an_hour(cluster: LocalCluster) -> None:
    with cluster.connect() as client:
        assert client.import_session({"format": 1, "session_id": new_id()}).info().ttl_s == FOREVER_S
        client.programs.put("p", 1)
        expires_at = client.programs.program("p").expires_at
        assert expires_at is not None
        assert expires_at > datetime.now(UTC) + timedelta(seconds=FOREVER_S - DAY_S)
    assert ttl_of_bridge_session(cluster) == 3600


def test_a_configured_default_applies_but_python_gets_30_days() -> None:
    settings = {"SNAKEPIT_SESSION__DEFAULT_TTL_S": "7200"}
    with local_cluster(environment=settings) as cluster, cluster.connect() as client:
        Commands(cluster.endpoints).run("session", "create", "command")
        client.create_session("python")
        client.create_session("zero", ttl_s=0)
        ttls_s = {info.id: info.ttl_s for info in client.sessions()}
        assert ttls_s == {"command": 7200, "python": 30 * DAY_S, "zero": 7200}
        assert ttl_of_bridge_session(cluster) == 7200


def test_a_command_changes_ttls(cluster: LocalCluster) -> None:
    cli, ids = Commands(cluster.endpoints), ["ttl-a", "ttl-b"]

    def ttls_s() -> list[int]:
        return [session["ttl_s"] for session in cli.json("session", "ls", "ttl-*")]

    for session_id in ids:
        cli.run("session", "create", session_id)
    assert ttls_s() == [FOREVER_S, FOREVER_S]
    assert cli.json("session", "set-ttl", "--matching", "ttl-*", "--ttl", "2h")["changed"] == ids
    assert ttls_s() == [7200, 7200]
    result = cli.json("session", "set-ttl", "ttl-b", "missing", "--ttl", "never", code=1)
    assert result == {"changed": ["ttl-b"], "missing": ["missing"]}
    cli.run("session", "set-ttl", "ttl-a", "--ttl", "0", code=2)
    assert ttls_s() == [7200, FOREVER_S]


def test_a_user_lists_all_own_sessions_among_those_of_others(mcp_cluster: LocalCluster) -> None:
    ids = ["a", "b", "b/", "b/1", "b/2", "b0", "c/1", "d-1-x", "d-1-y", "d-2-x", "e", "e1", "f"]
    with mcp_cluster.connect() as client:
        for session_id in ids:
            client.create_session(f"team-{session_id}")
    patterns = [word for pattern in ("b/*", "d-?-x", "e") for word in ("--sessions", f"team-{pattern}")]
    address = Commands(mcp_cluster.endpoints).run("user", "add", "tenant", *patterns)[0].strip()
    with connect(address) as tenant:
        for page_size in (1, 100):
            found = [info.id.removeprefix("team-") for info in tenant.sessions(page_size=page_size)]
            assert found == ["b/", "b/1", "b/2", "d-1-x", "d-2-x", "e"]
