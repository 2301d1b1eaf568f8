"""Calls, streams and jobs over HTTP."""

import json

from tests.api.client import Api
from tests.support.mcp_node import Mcp


def test_arguments_and_results_are_plain_json(api):
    for value in [None, 2**70, {"z": 1.0, "__snakepit_bytes__": "text"}]:
        assert repr(api("POST call/echo", {"value": value})["result"]) == repr(value)
    assert api("POST call/reverse", {"data": "YWI="})["result"] == "YmE="
    assert api("POST call/weigh", {"tree": {"size": 1, "children": [{"size": 2}]}})["result"] == 3
    assert {tool["name"]: tool["session"] for tool in api.all("tools")}["add"] == "required"


def test_an_error_says_whether_the_tool_has_run(api, session):
    wrong = session.problem(400, "POST call/add", {"amount": "1"})
    assert "amount must have the type integer" in wrong["detail"]
    refused = [wrong, api.problem(400, "POST call/add"), api.problem(404, "POST call/nope")]
    refused += [api.problem(400, "POST call/halves"), api.problem(404, "POST call/echo", pool="nope")]
    assert not any(problem["maybe_done"] for problem in refused)
    raised = api.problem(422, "POST call/fail")
    assert (raised["kind"], raised["maybe_done"], raised["exception"]["type"]) == ("tool", True, "ValueError")


def test_a_stream_says_how_it_has_ended(api):
    with api.follow("POST stream/halves") as events:
        *values, end = events
    assert ([event.data for event in values], end.event) == ([1, 2, 3, 4], "end")
    # This pool does not record streams, and the tool must not start again.
    assert api.having(last_event_id=values[0].id).problem(400, "POST stream/halves")["maybe_done"]
    with api.follow("POST stream/spill") as events:
        value, end = events
    assert (value.data, end.event, end.data["kind"]) == ("one\n\nevent: end\n", "problem", "tool")


def test_a_new_kind_of_risk_is_sent_as_one_that_old_clients_know(api, session):
    job = session("POST submit/fail")
    assert api("GET job", **job, wait_ms=30_000)["state"] == "failed"
    [item] = session("POST jobs/retry", state="failed", dry_run=True)["items"]
    for response in (item, api("GET job/retry/plan", **job), api("POST job/retry", force=True, **job)):
        assert [(it["kind"], it["precise_kind"]) for it in response["risks"]] == [("repeat", "effect")]


def test_a_bulk_cancel_keeps_the_order_within_each_of_many_sessions(api):
    sessions = [f"bulk-{number}" for number in range(70)]
    for name in sessions:
        api("PUT session", {}, session=name)
        api("POST submit/echo", {"value": 1}, session=name, name="bulk-first", delay_ms=3_600_000)
        api("POST submit/echo", {"value": 2}, session=name, name="bulk-next", when_ended="bulk-first")
    items = api("POST jobs/cancel", name="bulk-*")["items"]
    expected = [f"bulk-{job}@{name}" for name in reversed(sessions) for job in ("next", "first")]
    assert [item["id"] for item in items if item["changed"]] == expected
    assert {job["attempt"] for job in api.all("jobs", name="bulk-*")} == {0}


def test_a_job_is_cancelled_retried_and_followed(api, nodes, session, tmp_path):
    until = tmp_path / "go"
    job = session("POST submit/halves", {"until": str(until)}, delay_ms=3_600_000)
    assert [found["id"] for found in session.all("jobs", state="waiting")] == [job["id"]]
    with api.follow("GET job/progress", **job) as events:
        assert api("POST job/cancel", **job)["cancelled"]
        first, cancelled, _ = events
    assert cancelled.data["error"]["kind"] == "cancelled"
    api("POST job/retry", **job)
    api.having(last_event_id=first.id).problem(409, "GET job/progress", **job)
    with api.follow("GET job/progress", **job) as events:
        running = next(event.data for event in events if event.data.get("progress") == 2)
        [call] = Api.of(nodes, running["node"])("GET calls", tool="halves")["items"]
        until.touch()
        *_, last, end = events
    assert (call["session"], last.data["state"], end.event) == (session.query["session"], "succeeded", "end")


def test_any_text_survives_a_simple_line_reader(session):
    text = "Grüße ✅ \x0c\x1e\x85\u2028\u2029"
    job = session("POST submit/echo", {"value": text})
    with Api(session.url).open("GET job/progress", **job) as response:
        lines = response.read().decode(response.headers.get_content_charset("latin-1")).splitlines()
    *_, last, _ = (json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:"))
    assert last["result"] == text


def test_an_event_source_is_told_when_to_stop(api, session):
    source = api.at(**session("POST submit/echo"), event_source="true")
    with source.follow("GET job/progress") as events:
        *_, end = events
    assert source.having(last_event_id=end.id).send("GET job/progress").status == 204
    with session.follow("GET watch", event_source="true") as events:
        session("DELETE session")
        ready, problem = events
    assert (problem.event, problem.id) == ("problem", ready.id)
    session.having(last_event_id=problem.id).problem(404, "GET watch", event_source="true")


def test_an_early_error_reaches_a_client_that_is_still_sending(api, nodes):
    body, token = b" " * (16 << 20), {"authorization": "Bearer sp_nobody_wrong"}
    api.having(**token).problem(401, "POST call/echo", body)
    assert Mcp(nodes.mcp_urls[0], headers=token).post(body).status == 401


def test_a_body_of_null_means_no_arguments(api):
    """Generated Java clients send it."""
    assert api("POST call/echo", "null")["result"] is None
    assert "tree" in api.problem(400, "POST call/weigh", "null")["detail"]
