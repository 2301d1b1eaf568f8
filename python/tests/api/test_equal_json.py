"""A retry is the same request if its JSON values are equal."""

import pytest

from snakepit import errors
from tests.api.client import Api
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import wait_until

pytestmark = needs_nodes

FIRST, EQUAL, OTHER = '{"b": ["é"], "a": 1}', r'{"a":1,  "b":[ "\u00e9" ]}', '{"a": 1.0, "b": ["é"]}'
REQUESTS = [
    ("PUT variable", '{"value": X}', {"name": "set"}),
    ("POST items", '{"items": [X], "keep_last": 9}', {"name": "list"}),
    ("POST variable", '{"type": "any", "value": X}', {"name": "new"}),
    ("POST commit", '{"jobs": [{"tool": "echo", "name": "j", "arguments": {"value": X}}]}', {}),
    ("POST submit/echo", '{"value": X}', {}),
    ("POST call/echo", '{"value": X}', {}),
    ("POST call/keep", '{"value": X}', {}),
]


def send(api, request, value):
    line, body, query = request
    reply = api.having(idempotency_key=line).send(line, body.replace("X", value).encode(), **query)
    reply.body.pop("recorded", None)
    return reply.body


@pytest.mark.parametrize(("name", "body"), [("equal", {}), ("sealed:equal", {"subject": "eve"})])
def test_a_key_compares_values(api, name, body):
    session = api.at(session=name)
    session("PUT session", body)
    for request in REQUESTS:
        first = send(session, request, FIRST)
        assert "kind" not in first
        assert send(session, request, EQUAL) == first, request
        refused = send(session, request, OTHER)
        assert (refused["status"], refused["reason"]) == (400, "key_reused"), request


def test_names_of_jobs_and_request_ids_compare_values(nodes, session):
    one, same = {"b": 2, "a": 1}, {"a": 1, "b": 2}
    with nodes.connect() as client:
        python = client.session(session.query["session"])
        for caller in (client, python):
            assert len({caller.submit("echo", value=value, job_name="n").id for value in (one, same)}) == 1
            with pytest.raises(errors.AlreadyExists):
                caller.submit("echo", value={}, job_name="n")
        for value in (one, same):
            assert list(client.call("keep", value=value, request_id="r").value) == ["b", "a"]


def test_digests_of_the_text_are_stored_until_all_nodes_are_upgraded_and_still_match():
    environment = {"SNAKEPIT_RAFT__MACHINE_VERSION_MAX": "9"}
    options = {"adapter": "tests.api.tools", "workers": 1, "environment": environment}
    with local_cluster(2, quick_elections=True, **options) as cluster:
        session = Api.of(cluster).at(session="s")
        session("PUT session")
        firsts = [send(session, request, FIRST) for request in REQUESTS]
        assert {send(session, request, EQUAL)["reason"] for request in REQUESTS} == {"key_reused"}
        environment.clear()
        for node in (2, 1):
            cluster.kill(node)
            cluster.start(node)

        def is_upgraded():
            session("PUT variable", {"value": 1}, name="touched")
            return cluster.status()[0]["machine_version"] > 9

        wait_until(is_upgraded)
        assert [send(session, request, FIRST) for request in REQUESTS] == firsts
