"""Who can see which of a workflow's values. `seen.txt` has the expected answer."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from snakepit import connect
from snakepit.errors import ToolError
from tests.jobs.nodes import running, state_at_end
from tests.markers import key_tools, search, value_tools
from tests.markers.routes import Reader
from tests.markers.value_tools import mark
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

TEAM = ["--sessions", "*team/*"]
USERS = {
    "submitter": TEAM,
    "approver": TEAM,
    "colleague": TEAM,
    "stranger": ["--sessions", "other/*"],
    "service": [],
    **{role: ["--role", role] for role in ("worker", "auditor", "deployer", "admin")},
}
ONLY_THE_WORKFLOW = {"read": {"tools": ["everything"]}, "write": {}}


@pytest.fixture
def nodes(tmp_path):
    key = str(tmp_path / "node.key")
    snakepit("cluster", "keygen", key)
    with running(
        1, value_tools, 1, {"SNAKEPIT_NODE__KEY": key}, concurrency="thread", slots=8, journal="full"
    ) as nodes:
        yield nodes


@pytest.fixture
def users(nodes):
    return {name: nodes.command("user", "add", name, *options).strip() for name, options in USERS.items()}


def run_jobs(users, session):
    session["signal"] = mark("signal")
    with (
        connect(users["submitter"], timeout_s=WAIT_S) as client,
        connect(users["approver"], timeout_s=WAIT_S) as approver,
    ):
        returns, fails, asks, polls = (
            client.session(session.id).submit(
                "everything", job_name=it, value=mark("job_argument"), ending=it
            )
            for it in ("returns", "fails", "asks", "polls")
        )
        wait_until(lambda: returns.status().questions and asks.status().questions)
        approver.job(returns.id).answer(returns.status().questions[0].id, mark("answer"))
        assert [state_at_end(returns), state_at_end(fails)] == ["succeeded", "failed"]
        wait_until(lambda: "polling" in session and polls.status().state == "waiting")


def check_table(nodes, users, session, section):
    """Each user reads every route. Returns the routes that have shown any marker."""

    def read(endpoints):
        responses = Reader(nodes.cluster, endpoints, session.id).read()
        return {route: search.markers(data) for route, data in responses.items()}

    with ThreadPoolExecutor(3) as threads:
        found = dict(zip(users, threads.map(read, users.values()), strict=True))
    seen = {}
    for user, routes in found.items():
        for marker in sorted(set().union(*routes.values())):
            seen.setdefault(marker, []).append(user)
            print(user, "sees", marker, "through", *(route for route in routes if marker in routes[route]))
    expected = {}
    text = Path(__file__).with_name("seen.txt").read_text().split(f"[{section}]\n")[1]
    for line in text.partition("\n\n")[0].splitlines():
        who, _, markers = line.partition("#")[0].partition(":")
        expected |= dict.fromkeys(markers.split(), who.split())
    assert seen == expected
    return {route for routes in found.values() for route in routes if routes[route]}


def test_an_ordinary_session(nodes, users):
    session = nodes.client.create_session("team/1")
    run_jobs(users, session)
    assert check_table(nodes, users, session, "ordinary") == {"python", "http", "mcp", "cli", "console"}
    for stored in (search.in_events(nodes.client), search.in_files(nodes.cluster.dir)):
        assert "step_result" in stored
        assert not {marker for marker in stored if marker.startswith("key_")}


def test_known_keys_stay_out_of_output_errors_previews_and_logs():
    with running(1, key_tools, 1, {}, journal="full") as nodes:
        session = nodes.client.create_session("shop")
        assert state_at_end(session.submit("leaks")) == "failed"
        assert session["handled"] == ["Invalid token: expired", {"parameters": {"retry_after": 7}}]
        with pytest.raises(ToolError) as caught:
            nodes.client.call("ordinary", session.id)
        assert "url: /***?key=blue products-2027" in str(caught.value)
        assert search.in_events(nodes.client) == {"output", "child_error"}
        log = nodes.cluster.dir / "node-1/log"
        wait_until(lambda: b"tool ordinary raised" in log.read_bytes())
        assert search.markers(log.read_bytes()) == {"output", "child_error", "thread_output"}


def test_a_session_with_a_read_rule(nodes, users):
    session = nodes.client.create_session("team/1")
    session["guarded"] = mark("guarded")
    session.set_access("guarded", ONLY_THE_WORKFLOW)
    run_jobs(users, session)
    check_table(nodes, users, session, "read rule")


def test_a_sealed_session_before_and_after_its_erasure(nodes, users):
    session = nodes.client.create_session("sealed:team/1", subject="ada")
    run_jobs(users, session)
    check_table(nodes, users, session, "sealed")
    assert search.in_events(nodes.client) == search.in_files(nodes.cluster.dir) == set()
    nodes.client.erase_subject("ada")
    check_table(nodes, users, session, "erased")
    assert search.in_events(nodes.client) == search.in_files(nodes.cluster.dir) == set()
