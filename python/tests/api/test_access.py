"""Tokens, web pages and proxies."""

from urllib.parse import quote

from tests.api.client import Api
from tests.console.test_proxy import proxy  # noqa: F401
from tests.support.mcp_node import Mcp, snakepit

FETCH = """([url, options]) => fetch(url, {body: '{"items": [1]}', method: "POST", ...options}).then(
    (response) => response.headers.get("etag"), () => null
)"""


def test_a_stream_ends_with_its_token(nodes, session):
    user = session.as_user(nodes, "leaver")
    with user.follow("GET watch") as events:
        snakepit("user", "rm", "leaver", "--endpoints", nodes.endpoints[0])
        _, end = events
    assert (end.event, end.data["kind"]) == ("problem", "denied")
    assert user.send("GET session").headers["www-authenticate"] == "Bearer"


def test_the_result_of_a_job_is_not_for_other_users(api, nodes, session):
    job = session.as_user(nodes, "owner")("POST submit/echo", {"value": "secret"})
    seen = api.as_user(nodes, "other")("GET job", **job, wait_ms=30_000)
    assert (seen["state"], seen["error"]["kind"], "secret" in str(seen)) == ("succeeded", "denied", False)


def test_only_pages_of_named_origins_get_in(browser, nodes, session, origin):
    user = session.as_user(nodes, "page")
    url = f"{session.url}/v1/items?session={session.query['session']}&name=x"
    with browser.new_page() as page:
        page.goto(origin.replace("127.0.0.1", "localhost"))
        for options in ({"mode": "no-cors"}, {}, {"headers": user.headers}):
            assert page.evaluate(FETCH, [url, options]) is None
        assert session.all("variables") == []
        page.goto(origin)
        assert (
            page.evaluate(FETCH, [url, {"headers": user.headers}])
            == session("GET variable", name="x")["etag"]
        )
    assert "listen.web_origins" in user.having(origin="null").problem(403, "GET session")["hint"]
    session.having(origin=origin, host="rebound.example").problem(403, "GET session")
    assert Mcp(nodes.mcp_urls[0], headers={"Origin": origin}).call("echo").status == 403


def test_all_names_and_streams_pass_nginx(nodes, proxy):  # noqa: F811
    api = Api(f"{proxy}/snakepit")
    with nodes.connect() as client:
        for name in ["..", ".", "/a//../b/", "%2F", "a+b c&d=e?f#g;", "Zoë/猫"]:
            python, session = client.create_session(name), api.at(session=name)
            with session.follow("GET watch") as events:
                session("PUT variable", {"value": 1}, name=name)
                _, change = next(events), next(events)
            assert (change.data["name"], python[name]) == (name, 1)
            job = session("POST submit/add", name=name)
            assert api("GET job", **job, wait_ms=30_000)["result"] == 1
    assert api("POST call", tool="a/../b.c+d")["result"] == "odd"
    assert Api.of(nodes)(f"POST call/{quote('a/../b.c+d', safe='+')}")["result"] == "odd"
