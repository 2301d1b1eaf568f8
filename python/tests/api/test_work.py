"""Calls, streams and jobs over HTTP."""

from tests.api.client import Api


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


def test_a_body_of_null_means_no_arguments(api):
    """Generated Java clients send it."""
    assert api("POST call/echo", "null")["result"] is None
    assert "tree" in api.problem(400, "POST call/weigh", "null")["detail"]
