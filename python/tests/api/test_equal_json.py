"""A retry is the same request if its JSON values are equal."""

import pytest

from snakepit import errors
from tests.support.real_nodes import needs_nodes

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
