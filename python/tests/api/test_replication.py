"""Requests that are repeated or continued on another node."""

import pytest

from tests.api.client import Api
from tests.support.real_nodes import local_cluster


@pytest.fixture(scope="module")
def nodes(environment):
    with local_cluster(3, adapter="tests.api.tools", workers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture
def elsewhere(nodes, session):
    """The same session on another node."""
    return Api.of(nodes, 2).at(**session.query)


def test_a_commit_is_whole_and_takes_effect_once(api, session, elsewhere):
    changes = [{"name": "n", "add": 2}, {"name": "none", "set": None}, {"name": "list", "append": [1, 2]}]
    commit = {
        "seen": {"n": None},
        "changes": changes,
        "jobs": [{"name": "j", "tool": "echo", "arguments": {"value": 7}}],
    }
    first = session.having(idempotency_key="k")("POST commit", commit)
    assert elsewhere.having(idempotency_key='"k"')("POST commit", commit) == first
    assert (first["changed"]["n"]["sum"], first["changed"]["list"]["length"]) == (2, 2)
    assert api("GET job", id=first["jobs"][0], wait_ms=30_000)["result"] == 7
    assert session.problem(409, "POST commit", commit)["kind"] == "conflict"
    reused = elsewhere.having(idempotency_key="k")
    assert "different request" in reused.problem(400, "PUT variable", {"value": 9}, name="n")["detail"]
    session.problem(400, "POST commit", {"changes": [changes[0], {"name": "x", "set": 1, "add": 1}]})
    pop = {"changes": [{"name": "list", "remove_last": 1, "return_removed": True}]}
    assert reused.having(x_snakepit_principal="bob")("POST commit", pop)["changed"]["list"]["removed"] == [2]
    assert {v["name"]: v["value"] for v in session.all("variables", limit=1)} == {
        "n": 2,
        "none": None,
        "list": [1],
    }


@pytest.mark.parametrize("route", ["watch", "events/follow"])
def test_a_stream_continues_elsewhere_even_before_its_first_message(session, elsewhere, route):
    with session.follow(f"GET {route}") as events:
        last = next(events)
    assert last.event == "ready"
    for name in "ab":
        session("PUT variable", b'{"value": [\r\n1]}', name=name)
    for name in "ab":
        with elsewhere.having(last_event_id=last.id).follow(f"GET {route}") as events:
            _, last = next(events), next(events)
        assert last.data.get("change", last.data)["name"] == name
    session.having(last_event_id="x").problem(400, f"GET {route}")


def test_a_call_with_a_key_runs_once(session, elsewhere):
    assert session.having(idempotency_key="k")("POST call/add")["result"] == 1
    again = elsewhere.having(idempotency_key="k")
    assert again("POST call/add").items() >= {"result": 1, "recorded": True}.items()
    again.problem(400, "POST call/add", {"amount": 2})
    again.problem(400, "POST stream/halves")


def test_a_job_has_a_result_or_an_error(api, nodes):
    job = api.having(idempotency_key="job")("POST submit/echo")
    again = Api.of(nodes, 3).having(idempotency_key="job")
    assert again("POST submit/echo") == job
    again.problem(400, "POST submit/fail")
    assert api("GET job", **job, wait_ms=30_000)["result"] is None
    assert not api("POST job/cancel", **job)["cancelled"]
    failed = api("GET job", **api("POST submit/fail"), wait_ms=30_000)
    assert (failed["state"], failed["error"]["detail"], "result" in failed) == (
        "failed",
        "ValueError: no luck",
        False,
    )
    call = api("POST call/turn", {"text": "a"})
    assert call["result"] == api("GET job", id=call["job"])["result"] == "A"
