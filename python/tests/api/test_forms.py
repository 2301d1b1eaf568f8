"""Calls, streams and submits with a multipart form."""

import base64
import hashlib
import json
import random
import subprocess

import pytest
import requests

from tests.mcp.clients import packages
from tests.support.waiting import WAIT_S

IMAGE = b"\r\n--\r\n\r\n" + random.Random(1).randbytes(30_000) + b"\r\n"
SCANNED = [hashlib.sha256(IMAGE).hexdigest(), "007", 300, True]
FIELDS = {"label": "007", "dpi": 300, "gray": True}
FETCH = """
import { openAsBlob } from "node:fs";
const [url, path] = process.argv.slice(1), body = new FormData();
body.set("image", await openAsBlob(path));
for (const [name, value] of Object.entries({ label: "007", dpi: 300, gray: true })) body.set(name, value);
console.log(await (await fetch(url, { method: "POST", body })).text());
"""


@pytest.fixture
def photo(tmp_path):
    (path := tmp_path / "phöto 1.jpg").write_bytes(IMAGE)
    return path


def post(api, route, files, data=None, **query):
    with requests.Session() as http:
        http.trust_env = False
        options = {"params": api.query | query, "headers": api.headers, "timeout": WAIT_S}
        return http.post(f"{api.url}/v1/{route}", files=files, data=data, **options)


def result_of(*command):
    return json.loads(subprocess.check_output(command, timeout=WAIT_S))["result"]


def form(*dispositions):
    """A body with the boundary `b`, in which all fields are empty."""
    parts = (f"--b\r\nContent-Disposition: form-data; {text}\r\n\r\n\r\n" for text in dispositions)
    return "".join([*parts, "--b--\r\n"]).encode()


def test_curl_uploads_a_file(api, photo):
    fields = ["-F", f"image=@{photo}", "-F", "label=007", "-F", "dpi=300", "-F", "gray=true"]
    assert result_of("curl", "-s", "--noproxy", "*", *fields, f"{api.url}/v1/call/scan") == SCANNED


def test_fetch_uploads_a_file(api, photo):
    command = [packages.node(), "--input-type=module", "-e", FETCH, f"{api.url}/v1/call/scan", photo]
    assert result_of(*command) == SCANNED


def test_requests_calls_streams_and_submits(api, session):
    assert post(api, "call/scan", {"image": IMAGE}, FIELDS).json()["result"] == SCANNED
    large = IMAGE * 100
    digest = post(api, "call/scan", {"image": large}).json()["result"][0]
    assert digest == hashlib.sha256(large).hexdigest()
    lines = post(api, "stream/sizes", [("pages", b"\xff\xfe"), ("cover", b""), ("pages", IMAGE)]).text
    assert [line for line in lines.splitlines() if line.startswith("data:")] == [
        f"data: {value}" for value in (0, 2, len(IMAGE), {})
    ]
    job = post(session, "submit/scan", {"image": IMAGE}, FIELDS).json()
    assert api("GET job", **job, wait_ms=30_000)["result"] == SCANNED


@pytest.mark.parametrize(("route", "field"), [("call/scan", "call_id"), ("submit/scan", "id")])
def test_a_retry_may_have_another_boundary_and_file_name(session, route, field):
    keyed = session.having(idempotency_key=route)
    first, retry = (post(keyed, route, {"image": (name, IMAGE)}) for name in ("a.jpg", "b.jpg"))
    assert first.request.headers["content-type"] != retry.request.headers["content-type"]
    as_json = keyed(f"POST {route}", {"image": base64.b64encode(IMAGE).decode()})
    assert first.json()[field] == retry.json()[field] == as_json[field]
    assert post(keyed, route, {"image": IMAGE[1:]}).json()["reason"] == "key_reused"


def test_inputs_that_a_browser_left_empty_are_omitted(api):
    sender = api.having(content_type="multipart/form-data; boundary=b")
    reply = sender("POST call/scan", form('name="image"; filename="empty"', 'name="dpi"', 'name="label"'))
    assert reply["result"] == [hashlib.sha256().hexdigest(), "", 72, False]
    assert sender("POST call/echo", form('name="value"; filename=""'))["result"] is None
    assert sender("POST call/echo", form())["result"] is None
    # JSON may have any Content-Type.
    assert sender("POST call/echo", {"value": 1})["result"] == 1


def test_the_headers_of_dotnet_and_java_clients_are_accepted(api):
    sender = api.having(content_type='multipart/form-data; charset=UTF-8; boundary="b"')
    body = form("name=image; filename=a; filename*=utf-8''a\r\nContent-Transfer-Encoding: binary")
    assert sender("POST call/scan", body)["result"][0] == hashlib.sha256().hexdigest()


def test_an_error_names_what_is_wrong_with_a_form(api):
    sender = api.having(content_type="multipart/form-data; boundary=b")
    for body, cause in [
        (form('name="image"')[:-7], "incomplete"),
        (form('filename="a"'), "has no name"),
        (form('name="image"\r\nContent-Transfer-Encoding: base64'), "Content-Transfer-Encoding"),
        (form('name="label"'), "image is missing"),
        (form('name="image"', 'name="image"'), "image must have the type string"),
    ]:
        assert cause in sender.problem(400, "POST call/scan", body)["detail"]
    without_boundary = api.having(content_type="multipart/form-data")
    assert "boundary" in without_boundary.problem(400, "POST call/scan", form())["hint"]
    assert "label is not UTF-8" in post(api, "call/scan", {"image": b"", "label": IMAGE}).json()["detail"]
    assert "10000 fields" in sender.problem(413, "POST call/echo", form(*['name="value"'] * 10_001))["detail"]
    sender.having(content_length=str(1 << 30)).problem(413, "POST call/scan")


def test_text_from_excel_loses_its_byte_order_mark(api):
    def send(encoding):
        return post(
            api, "call/scan", {"image": b"", "label": ("list.csv", "émail,name".encode(encoding))}
        ).json()

    for encoding in ("utf-8-sig", "utf-16"):
        assert send(encoding)["result"][1] == "émail,name"
    assert 'save it as UTF-8, which in Excel is "CSV UTF-8"' in send("cp1252")["detail"]


def test_foreign_pages_cannot_send_a_form(session, origin):
    for route in ("call/scan", "stream/sizes", "submit/scan"):
        for headers in (
            {"origin": "https://foreign.example"},
            {"origin": "null"},
            {"sec_fetch_site": "cross-site", "sec_fetch_dest": "document"},
            {"origin": "http://rebound.example", "host": "rebound.example"},
        ):
            assert post(session.having(**headers), route, {"image": IMAGE}).status_code == 403
    assert session.all("jobs") == []
    assert post(session.having(origin=origin), "call/scan", {"image": IMAGE}).status_code == 200


def test_openapi_describes_the_forms_of_tools_that_take_bytes(api):
    components = api("GET openapi.json")["components"]
    bodies, file = components["requestBodies"], {"type": "string", "format": "binary"}
    assert list(bodies["weigh"]["content"]) == ["application/json"]
    assert bodies["sizes"]["content"] == {
        "application/json": {"schema": {"$ref": "#/components/schemas/SizesArguments"}},
        "multipart/form-data": {"schema": {"$ref": "#/components/schemas/SizesForm"}},
    }
    properties = components["schemas"]["SizesForm"]["properties"]
    assert properties == {"cover": file, "pages": {"type": "array", "items": file, "example": []}}
