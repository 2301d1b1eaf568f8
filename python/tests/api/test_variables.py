"""Sessions, variables, watches and the log over HTTP."""

import math
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest


def test_the_life_of_a_session(api):
    for number in range(3):
        assert api("PUT session", {"ttl_s": 600, "metadata": {"a": "b"}}, session=f"life-{number}")["created"]
    assert [s["id"] for s in api.all("sessions", pattern="life-*", limit=2)] == ["life-0", "life-1", "life-2"]
    session = api.at(session="life-0")
    assert not session("PUT session")["created"]
    session("PATCH session", {"ttl_s": 900})
    assert session("GET session").items() >= {"ttl_s": 900, "metadata": {"a": "b"}}.items()
    session.problem(400, "PATCH session", {})
    session("PATCH session", {"ttl_s": None})
    lasting = api.at(session="lasting")
    lasting("PUT session")
    assert session("GET session")["ttl_s"] == lasting("GET session")["ttl_s"] == 100 * 366 * 24 * 3600
    assert [session("DELETE session")["existed"] for _ in range(2)] == [True, False]
    assert session.problem(404, "PATCH session", {"ttl_s": 900})["missing"] == "session"


def test_creating_a_session_again_only_raises_its_ttl(api):
    session = api.at(session="again")
    longest = 100 * 366 * 24 * 3600
    for body, ttl_s in [
        ({"ttl_s": 600}, 600),
        ({}, 600),
        ({"ttl_s": 900}, 900),
        ({"ttl_s": 600}, 900),
        ({"ttl_s": None}, longest),
    ]:
        session("PUT session", body)
        assert session("GET session")["ttl_s"] == ttl_s


def test_values_are_those_of_python(nodes, session):
    plain = [None, False, 2**70, 1.0, "", "Zoë\n", [], {"z": 1, "a": [None]}]
    marked = [({"__snakepit_bytes__": "MQ=="}, b"1"), ({"__snakepit_bytes__": ""}, b"")]
    with nodes.connect() as client:
        python = client.session(session.query["session"])
        for value, expected in [*zip(plain, plain, strict=True), *marked]:
            session("PUT variable", {"value": value}, name="x")
            session("POST items", {"items": [value], "keep_last": 1}, name="list")
            assert repr([python["x"], *python["list"]]) == repr([expected] * 2)
            read = [session("GET variable", name="x")["value"], *session.all("items", name="list")]
            assert repr(read) == repr([value] * 2)


def test_a_variable_is_written_back_with_its_type(nodes, session):
    values = [
        math.inf,
        "Infinity",
        np.zeros((0, 2)),
        np.float32([[0.1, math.nan]]),
        {"shape": [], "data": [1]},
    ]
    session("POST variable", {"type": "embedding", "value": [0.1], "dtype": "float32"}, name="embedding")
    with nodes.connect() as client:
        python = client.session(session.query["session"])
        for number, value in enumerate(values):
            python[f"v{number}"] = value
        for read in session.all("variables"):
            name, before = read["name"], repr(python[read["name"]])
            types = {key: read[key] for key in ("type", "dtype") if key in read}
            assert session("GET variable", name=name) == read
            session("PUT variable", {"value": read["value"], **types}, name=name)
            assert repr(python[name]) == before
            session("POST commit", {"changes": [{"name": name, "set": read["value"], **types}]})
            assert repr(python[name]) == before
        assert session("GET variable", name="embedding")["dtype"] == "float32"
        session("PUT variable", {"value": "Infinity"}, name="v0")
        assert python["v0"] == "Infinity"


def test_conditions_that_several_versions_meet(session):
    x = session.at(name="x")
    x.having(if_match="*").problem(412, "PUT variable", {"value": 0})
    old = x("PUT variable", {"value": [1]})["etag"]
    keyed = x.having(if_match=f'"other", {old[:-1]}-gzip"', idempotency_key="k")
    new = keyed("POST items", {"items": [2]})
    assert keyed("POST items", {"items": [2]}) == new
    x.having(if_match=f'"1.1", {old}').problem(412, "POST rollback", {"version": 1})
    x.having(if_match="*", if_none_match=new["etag"]).problem(412, "PUT variable", {"value": 0})
    x.having(if_none_match='"*"').problem(400, "PUT variable", {"value": 0})
    x.having(if_match="*")("POST rollback", {"version": 1})
    x.having(if_none_match=old)("POST items", {"items": [3]})
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda item: x.having(if_match="*")("POST items", {"items": [item]}), [4] * 12))
    assert x("GET variable")["value"] == [1, 3] + [4] * 12


@pytest.mark.parametrize(("name", "body"), [("once", {}), ("sealed:once", {"subject": "ann"})])
def test_a_creation_can_refuse_to_replace(api, name, body):
    x, new = api.at(session=name, name="x"), api.having(if_none_match="*").at(session=name)
    new("PUT session", body)
    new.problem(412, "PUT session", body)
    rate, keyed = {"type": "float", "value": 0, "constraints": {"max": 1}}, new.having(idempotency_key="k")
    new.problem(400, "POST variable", rate | {"value": 2}, name="x")
    created = keyed("POST variable", rate, name="x")
    x.having(if_match=created["etag"])("PUT variable", {"value": 1})
    assert not new.problem(412, "POST variable", rate, name="x")["maybe_done"]
    assert keyed("POST variable", rate, name="x") == created
    assert x("GET variable").items() >= (rate | {"value": 1}).items()


def test_new_access_rules_outdate_a_cached_variable(nodes, session):
    cached = session.at(name="x").having(
        if_none_match=session("PUT variable", {"value": 1}, name="x")["etag"]
    )
    assert cached.send("GET variable").status == 304
    with nodes.connect() as client:
        client.session(session.query["session"]).set_access("x", {"write": {"principals": ["ann"]}})
    assert "ann" in str(cached("GET variable")["access"])


def test_options_as_python_libraries_send_them(session):
    session("PUT variable", {"value": 1}, name="True")
    [variable] = session.all("variables", without_values=True, pattern="True", limit="")
    assert "value" not in variable
    job = session("POST submit/echo", name="", start_at="", when_ended="", cron="", replace=False)
    assert not job["id"].startswith("@")
    session.problem(400, "GET variables", limt="")


def test_a_tag_names_one_version_of_one_variable(session):
    x = session.at(name="x")
    tag = x.having(if_none_match="*").send("PUT variable", {"value": 1}).headers["etag"]
    x.having(if_none_match="*").problem(412, "PUT variable", {"value": 2})
    assert x.having(if_none_match=f'"1.1", W/{tag}').send("GET variable").status == 304
    x.having(if_match=tag)("DELETE variable")
    new = x("PUT variable", {"value": [3]})
    assert new["version"] == 1
    writes = {
        "PUT variable": {"value": 4},
        "DELETE variable": None,
        "POST items": {"items": [4]},
        "POST rollback": {"version": 1},
    }
    for line, body in writes.items():
        assert not x.having(if_match=tag).problem(412, line, body)["maybe_done"]
    x.having(if_match=tag).problem(400, "POST variable", {"type": "any", "value": 4})
    appended = x.having(if_match=new["etag"])("POST items", {"items": [5]})
    assert (
        x.having(if_match=appended["etag"])("POST rollback", {"version": 1})["etag"]
        == x("GET variable")["etag"]
    )
    versions = x.all("history", limit=2)
    assert [version.get("value") for version in versions] == [[3], None, [3]]
    assert versions[1]["list_change"]["appended"] == [5]


def test_a_registered_variable_keeps_its_rules(session):
    session("POST variable", {"type": "float", "value": 0, "constraints": {"max": 1}}, name="rate")
    session.problem(400, "PUT variable", {"value": 2}, name="rate")
    misspelled = {"type": "float", "value": 0, "constraints": {"maximum": 1}}
    session.problem(400, "POST variable", misspelled, name="other")
    [variable] = session.all("variables")
    assert (variable["type"], variable["value"], variable["constraints"]) == ("float", 0.0, {"max": 1})


@pytest.mark.parametrize(("name", "body"), [("long", {}), ("sealed:long", {"subject": "ann"})])
def test_pages_of_a_long_list_have_one_version(api, name, body):
    api("PUT session", body, session=name)
    chat, items = api.at(session=name, name="chat"), [f"{number:1000}" for number in range(150)]
    chat("POST items", {"items": items})
    variable = chat("GET variable")
    assert "value" not in variable
    assert chat.all("items") == items
    token = chat("GET items")["next_page"]
    chat("POST items", {"items": ["new"], "keep_last": 120})
    chat.problem(409, "GET items", page=token)
    assert chat.all("items", newest_first="true", at=variable["long_list"]["at"]) == items[::-1]


def test_a_watch_begins_with_values_and_ends_with_its_session(session):
    session("POST commit", {"changes": [{"name": name, "set": [0]} for name in "abc"]})
    with session.follow("GET watch", initial="true", name=["a", "b"]) as events:
        session("POST items", {"items": [1]}, name="a")
        session("DELETE variable", name="b")
        session("DELETE session")
        a, b, ready, appended, deleted, end = events
    assert (a.data["value"], a.id, b.id, ready.event) == ([0], None, ready.id, "ready")
    assert appended.data["list_change"] == {"removed": 0, "appended": [1], "dropped": 0, "length": 2}
    assert "value" not in appended.data | deleted.data
    assert (deleted.data["kind"], end.event, end.data["missing"]) == ("deleted", "problem", "session")


def test_the_log_is_read_in_both_directions(session):
    for value in range(5):
        session("PUT variable", {"value": value}, name="x")
    events = session.all("events", variable="x", limit=2)
    assert [event["change"]["value"] for event in events] == list(range(5))
    assert session.all("events", variable="x", limit=2, newest_first="true") == events[::-1]
    assert session.all("events", until="2000-01-01T00:00:00Z") == []
    session.problem(400, "GET events", event="Nonsense")
    # This is what a client of a history sends that a restore has undone.
    session.problem(409, "GET events/follow", last_event_id=f"{events[0]['position']}.0123456789abcdef")


def test_an_error_names_what_is_wrong_with_the_input(api, session):
    x = session.at(name="x")
    for encoding in ("utf-8-sig", "utf-16"):
        x("PUT variable", '{"value": "é"}\r\n'.encode(encoding))
    for body, cause in [
        ('{"value": 1}'.encode("utf-16-le"), "UTF-8"),
        ('{"value": "é"}'.encode("cp1252"), "UTF-8"),
        (b"{'value': 1}", "not JSON"),
        (b"--boundary\r\n\xff", "multipart"),
        (b"[1]", "not a JSON object"),
        (b"", "missing field `value`"),
        (b'{"value": 1, "version": 1}', "unknown field `version`"),
        (b"[" * 100_000, "127 levels"),
    ]:
        assert cause in x.problem(400, "PUT variable", body)["detail"]
    assert "100000" in x.problem(413, "POST items", {"items": [0] * 100_001})["detail"]
    assert x.problem(413, "PUT variable", {"value": "x" * 70_000})["limit"] == "value_bytes_max"
    x.having(content_length=str(1 << 30)).problem(413, "PUT variable")
    assert "UTF-8" in x.problem(400, "GET variable", name=b"\xff")["detail"]
    assert "sesion" in api.problem(400, "GET jobs", sesion="a")["detail"]
    api.problem(400, "GET jobs", session="")
    api.problem(404, "GET sessions/demo")
    assert api.send("GET commit").headers["allow"] == "POST"
    assert api.send("POST tools").headers["allow"] == "GET, HEAD"
    assert x("GET variable")["value"] == "é"


def test_the_log_has_no_plain_digest_of_a_sealed_write(api):
    sealed = api.at(session="sealed:pin")
    for _ in range(2):
        assert sealed.having(idempotency_key="new")("PUT session", {"subject": "bob"})["created"]
    bodies = [("a", b'{"value":4711}'), ("a", b'{ "value": 4711 }'), ("b", b'{"value":4711}')]
    written = [sealed.having(idempotency_key=key)("PUT variable", body, name="pin") for key, body in bodies]
    assert [each["version"] for each in written] == [1, 1, 2]
    first, second = (
        event["cause"]["request"].split(":")[2] for event in sealed.all("events", variable="pin")
    )
    assert first != second
