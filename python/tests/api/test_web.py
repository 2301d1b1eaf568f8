"""The HTTP API from web pages and through a proxy. Needs Chromium and nginx."""

from urllib.parse import quote

from tests.api.client import Api
from tests.console.conftest import browser  # noqa: F401
from tests.console.test_proxy import proxy  # noqa: F401
from tests.support.mcp_node import Mcp

FETCH = """([url, options]) => fetch(url, {body: '{"items": [1]}', method: "POST", ...options}).then(
    (response) => response.headers.get("etag"), () => null
)"""


def test_only_pages_of_named_origins_get_in(browser, nodes, session, origin):  # noqa: F811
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
        put = {"method": "PUT", "body": '{"value": 1}', "headers": user.headers, "credentials": "include"}
        tag = page.evaluate(FETCH, [url.replace("/items", "/variable"), put])
        assert tag == session("GET variable", name="x")["etag"]
    assert "listen.web_origins" in user.having(origin="null").problem(403, "GET session")["hint"]
    session.having(origin=origin, host="rebound.example").problem(403, "GET session")
    assert Mcp(nodes.mcp_urls[0], headers={"Origin": origin}).call("echo").status == 403


def test_only_pages_of_named_origins_submit_a_form(browser, session, origin):  # noqa: F811
    url = f"{session.url}/v1/submit/scan?session={session.query['session']}"
    html = (
        f'<form action="{url}" method="post" enctype="multipart/form-data"><input type="file" name="image">'
    )
    with browser.new_page() as page:
        for address, status, jobs in [(origin.replace("127.0.0.1", "localhost"), 403, 0), (origin, 202, 1)]:
            page.goto(address)
            page.set_content(f"{html}<button>Send</button></form>")
            page.set_input_files("input", {"name": "a.jpg", "mimeType": "image/jpeg", "buffer": b"\xff\xd8"})
            with page.expect_navigation() as navigation:
                page.click("button")
            assert (navigation.value.status, len(session.all("jobs"))) == (status, jobs)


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
