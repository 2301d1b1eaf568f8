"""Tokens and users."""

from tests.support.mcp_node import snakepit


def test_a_stream_ends_with_its_token(nodes, session):
    user = session.as_user(nodes, "leaver")
    with user.follow("GET watch") as events:
        snakepit("user", "rm", "leaver", "--endpoints", nodes.endpoints[0])
        _, end = events
    assert (end.event, end.data["kind"]) == ("problem", "denied")
    assert (
        user.send("GET session").headers["www-authenticate"]
        == 'Bearer realm="snakepit", error="invalid_token"'
    )


def test_the_result_of_a_job_is_not_for_other_users(api, nodes, session):
    job = session.as_user(nodes, "owner")("POST submit/echo", {"value": "secret"})
    seen = api.as_user(nodes, "other")("GET job", **job, wait_ms=30_000)
    assert (seen["state"], seen["error"]["kind"], "secret" in str(seen)) == ("succeeded", "denied", False)
