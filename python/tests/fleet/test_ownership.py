"""A fleet keeps its tools without workers, and only its user may serve them."""

from __future__ import annotations

import contextlib
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import snakepit
from snakepit import errors, tool
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._running import current
from snakepit._transport import _methods
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._targets import find_cluster
from tests.fleet.site import Site
from tests.support.real_nodes import metric, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


def post(url: str, arguments: object) -> Any:
    request = urllib.request.Request(
        url, json.dumps(arguments).encode(), {"Content-Type": "application/json"}
    )
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        request, timeout=WAIT_S
    ) as response:
        return json.load(response)


def test_submits_behave_the_same_without_workers(site: Site) -> None:
    site.add_fleet(f"queue_timeout_ms={WAIT_S * 1000:.0f}")
    project = site.project()
    worker = site.start(project, site.on_node(1))
    site.wait_for_tool("work")
    worker.stop()
    wait_until(lambda: len(list(site.cluster.dir.glob("**/fleets.pb"))) == 3)
    site.cluster.stop()
    site.cluster.start()
    assert post(site.cluster.mcp_urls[2].replace("mcp", "v1/submit/mail"), {"to": "x"})

    @tool(name="work")
    def impostor(name: str) -> int:
        return len(name)

    site.add_user("mallory", "--role", "worker")
    with pytest.raises(errors.Refused, match="already the name of a worker pool"):
        snakepit.serve([impostor], site.string("mallory"), name="shop")
    with snakepit.serve([impostor], site.string("mallory"), name="other"), ThreadPoolExecutor() as threads:
        jobs = []
        for node in (1, 2, 3):
            session = site.new_session(node)
            jobs += [session.submit("work", name=str(number)) for number in range(4)]
            with pytest.raises(errors.Invalid, match="no parameter nmae"):
                session.submit("work", nmae="x")
            with pytest.raises(errors.NotFound):
                session.submit("wrok")
        # The documented query takes the maximum of the three nodes.
        wait_until(lambda: metric(site.cluster, "snakepit_jobs", 'tool="work",state="ready"') == 3 * 12)
        assert "no worker offers work" in jobs[0].status().reason
        client, session = site.connect("ann", 1), site.new_session(1)
        call = threads.submit(client.call, "pid")
        stream = threads.submit(lambda: list(client.stream("count", session, to=2)))
        wait_until(lambda: sum(it["queued"] for pool in site.ask("pool", "ls") for it in pool["nodes"]) == 2)
        worker = site.start(project, site.on_node(2))
        assert {job.result(WAIT_S) for job in jobs} == {worker.pid}
        assert (call.result().value, stream.result()) == (worker.pid, [0, 1])


def test_a_fleet_cannot_bring_a_tool_of_another_user(site: Site) -> None:
    site.add_fleet()
    site.start(site.project(), site.on_node(1)).stop()
    site.add_user("rival", "--role", "worker")
    site.command("pool", "add", "rival", "--set", "served_by=rival")
    rival = site.start(site.project(name="rival"), site.on_node(1, "rival"), wait=False)
    assert rival.exit_code() != 0
    assert "belongs to pool shop, which another user serves" in rival.log


def test_a_job_reaches_the_sessions_of_both_its_users(site: Site) -> None:
    site.add_fleet()
    site.add_user("bob", "--sessions", "bob-*")
    for name in ("bob-chat", "bob-card", "ann-chat"):
        site.client.create_session(name)["x"] = name
    worker = site.start(site.project())
    site.wait_for_tool("reach")

    def reach(user: str, other: str) -> Any:
        return site.connect(user).submit("reach", other=other).result(WAIT_S)

    with pytest.raises(errors.ToolError, match="give shop the role client"):
        reach("ann", "ann-chat")
    site.command("user", "set", "shop", "--role", "worker", "--role", "client", "--sessions", "*-chat")
    # Its user has lost sessions, so the node disconnects it.
    wait_until(lambda: worker.log.count("serving pool") > 1)
    site.wait_for_tool("reach")
    try:
        assert (reach("ann", "ann-chat"), reach("bob", "bob-chat")) == ("ann-chat", "bob-chat")
        assert site.client.call("write", site.new_session(), value=1).value == 1
        for other, user in (("ann-chat", "bob"), ("bob-card", "shop")):
            with pytest.raises(errors.ToolError, match=f"user {user} may not use session"):
                reach("bob", other)
    finally:
        site.command("user", "set", "shop", "--sessions", "*")
        site.command("user", "set", "shop", "--role", "worker")


def test_a_relayed_request_has_the_rights_of_a_direct_one(site: Site) -> None:
    site.add_user("both", "--role", "worker", "--role", "client")
    for name in ("own", "foreign"):
        site.client.create_session(name)["x"] = 1

    def get(string: str, token: str, session: str, *headers: tuple[str, str]) -> str:
        targets, tls = find_cluster(string)
        request = pb.GetVariableRequest(session_id=session, variable_identifier="x")
        with contextlib.closing(Endpoints(targets, tls)) as endpoints:
            try:
                metadata = ((_methods.CALL_TOKEN, token), *headers)
                endpoints.unary(_methods.GET_VARIABLE, request, timeout_s=WAIT_S, metadata=metadata)
            except errors.SnakepitError as error:
                return type(error).__name__
        return "ok"

    def try_everything(session: snakepit.Session) -> list[list[str]]:
        token = current.get().call.call_token
        return [
            [
                get(site.on_node(node, "both"), token, session.id),
                get(site.on_node(node, "both"), token, "foreign"),
                get(site.on_node(node, "both"), token, "foreign", ("x-snakepit-sessions", "all")),
                get(site.on_node(node, "both"), "0" * 48 + token[48:], session.id),
                get(site.on_node(node, "both").replace("sp_both_", "sp_both_A"), token, session.id),
            ]
            for node in (1, 2, 3)
        ]

    with snakepit.serve([try_everything], site.on_node(1, "both"), name="probe"):
        results = site.connect("ann", 1).session("own").submit("try_everything").result(WAIT_S)
    assert results == [["ok", "Denied", "Denied", "Refused", "Denied"]] * 3
