"""Tests of the results of tools in pools with and without `typed_results`."""

import json
import math
from collections.abc import AsyncIterator, Generator, Iterable, Iterator
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any

import numpy as np
import pydantic
import pytest
from numpy.typing import NDArray
from pydantic import Base64Bytes, BaseModel, RootModel, computed_field, create_model

from snakepit import errors, testing, tool
from snakepit._offers.source import create_host
from snakepit._values import _encoding
from tests.bridge.adapters import OldTools
from tests.support import models as m
from tests.support.arguments import received
from tests.support.models import DAY, echo_of, returning

STORED, USER = m.Stored(userId=1), {"userId": 1, "name": "ann"}
POINT = {"x": 1.0, "day": None, "tags": []}
VECTORS = np.ones((2, 3), np.float16)
BOTH = pytest.mark.parametrize("typed", [False, True])


class Open(BaseModel, extra="allow"):
    a: int = 0


class Wider(Open):
    hashed: str = "secret value"


class Team(BaseModel):
    lead: m.User


def result(hint: Any, value: Any, *, typed: bool = True) -> Any:
    with testing.connect([returning(hint, value)], typed_results=typed) as client:
        return client.call("get").value


def output_schema(function: Any, *, typed: bool) -> Any:
    (spec,) = create_host([tool(function)], slots=1, typed_results=typed).specs
    return json.loads(spec.output_schema_json or "null")


# An annotation, a value that has more, and what it declares.
WIDER = [
    (m.User, STORED, USER),
    (m.User, {**USER, "secret value": 1}, USER),
    (m.User | None, STORED, USER),
    (dict[str, list[m.User]], {"a": [m.User(userId=1), STORED]}, {"a": [USER, USER]}),
    (m.Page[m.User], m.Page([STORED]), {"items": [USER]}),
    (m.Point, m.Located(1.0), POINT),
    (tuple[m.Point, int], (m.Located(1.0), 1), [POINT, 1]),
    (list[m.Row], [{"day": DAY, "secret value": 1}], [{"day": "2030-01-31"}]),
    (Open, Wider(b=1), {"a": 0, "b": 1}),
]


@pytest.mark.parametrize(("hint", "value", "declared"), WIDER)
def test_only_declared_fields_are_sent(hint: Any, value: Any, declared: Any) -> None:
    assert result(hint, value) == declared


@pytest.mark.parametrize(("hint", "value"), [case[:2] for case in WIDER])
def test_other_pools_warn_once(hint: Any, value: Any, caplog: pytest.LogCaptureFixture) -> None:
    with testing.connect([returning(hint, value)], typed_results=False) as client:
        assert all("secret value" in str(client.call("get").value) for _ in range(2))
    (warning,) = caplog.messages
    assert warning.startswith("the tool get sends its callers more than its return annotation declares")
    assert "secret" not in warning


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (m.User, m.User(userId=1)),
        (m.User, {"userId": 1}),
        (m.User | m.Stored, STORED),
        (m.User | dict, {"other": 1}),
        (Team, Team(lead=STORED)),
        (Open, {"b": 1}),
        (m.Pair, m.Pair(DAY, m.Level.LOW)),
        (m.Event, m.Event(DAY, timedelta(1), b"")),
        (m.Point, None),
    ],
)
def test_no_warning_without_further_fields(hint: Any, value: Any, caplog: pytest.LogCaptureFixture) -> None:
    result(hint, value, typed=False)
    assert not caplog.messages


@pytest.mark.parametrize(
    ("hint", "value", "sent"),
    [
        (Team, Team(lead=STORED), {"lead": USER}),
        (m.User | m.Stored, STORED, {**USER, "hashed": "secret value"}),
        (list[m.Point] | list[m.Located], [m.Located(1.0)], [{**POINT, "address": "secret value"}]),
        (m.Cat | m.Dog, {"kind": "dog", "age": 1}, {"kind": "dog", "age": 1}),
        (m.Point, {"x": 1}, {"x": 1.0, "day": None}),
        (m.Square, m.Square(side=2), {"length": 2, "area": 4}),
        (RootModel[list[bytes]], [b"\xff"], [b"\xff"]),
        (create_model("Ratio", x=(float, ...)), {"x": math.inf}, {"x": math.inf}),
        (Base64Bytes, b"hi", "aGk="),
        (int, np.int64(1), 1),
        (int, True, 1),
        (float, 1, 1.0),
        (list[float], np.ones(1), [1.0]),
        (date, datetime(2030, 1, 31), "2030-01-31"),
        (Decimal, 1.5, "1.5"),
        (Iterable[m.User], [STORED], [USER]),
        (Any, STORED, {"user_id": 1, "name": "ann", "hashed": "secret value"}),
    ],
)
def test_a_result_has_the_json_of_its_annotation(hint: Any, value: Any, sent: Any) -> None:
    assert repr(result(hint, value)) == repr(sent)


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (int, "secret value", "its result is of type str, and not a valid int"),
        (None, 1, "its result is of type int, and not a valid NoneType"),
        (m.User, None, "its result is not a valid User"),
        (list[m.User], [{"userId": "secret value"}], r"its result\[0\] is not a valid User: userId: "),
        (m.Row, {}, "its result is not a valid Row: it lacks day"),
        (m.Point, "secret value", "its result is of type str, and not a valid"),
        (NDArray[np.int8], np.array([0.5]), "its result is not a valid int8"),
        (NDArray[np.float16], np.array([7e4]), "its result is not a valid float16"),
    ],
)
def test_a_wrong_result_is_an_error(hint: Any, value: Any, message: str) -> None:
    with pytest.raises(errors.ToolError, match=f"the tool get did run, but {message}") as raised:
        result(hint, value)
    assert raised.value.maybe_done
    assert "secret" not in raised.value.message + raised.value.traceback


def test_streams_and_jobs_are_typed() -> None:
    def steps() -> Generator[m.User, None, m.Point]:
        yield STORED
        return m.Located(1.0)

    async def items() -> AsyncIterator[m.User]:
        yield STORED

    one = tool(supports_streaming=True)(returning(m.User, STORED))
    with testing.connect([steps, items, one], typed_results=True) as client:
        assert [list(client.stream(name)) for name in ("steps", "items", "get")] == [[USER]] * 3
        assert [client.submit(name).result() for name in ("steps", "items")] == [POINT, USER]
        assert list(client.stream(steps)) == [m.User(userId=1)]


class Album(BaseModel):
    photos: list[m.Photo]
    covers: dict[str, Base64Bytes | None] = {"front": b"hi"}

    @computed_field
    def digest(self) -> bytes:
        return b"abc"


ALBUM = Album(photos=[m.Photo(raw=b"aGk=", preview=b"aGk=", shutter=timedelta(0), taken=DAY)])


@BOTH
def test_base64_is_text_for_http_and_with_the_setting(typed: bool) -> None:
    metadata = {} if typed else {"snakepit_reads_json": ""}
    with testing.connect([returning(Album, ALBUM)], typed_results=typed) as client:
        sent = client.call("get", metadata=metadata).value
    assert (sent["photos"][0]["raw"], sent["photos"][0]["preview"]) == (b"aGk=", "aGk=")
    assert (sent["covers"], sent["digest"]) == ({"front": "aGk="}, b"abc")


def test_base64_stays_bytes_for_python() -> None:
    upload, sent = m.Upload(data=b"aGk="), {"data": b"aGk="}
    get = tool(supports_streaming=True)(returning(m.Upload, upload))
    with testing.connect([get], typed_results=False) as client:
        assert [client.call("get").value, *client.stream("get"), client.submit("get").result()] == [sent] * 3
        assert client.call(get).value == client.submit(get).result() == upload
    # Arguments and variables.
    assert _encoding.decode(*_encoding.encode(upload)) == sent


def test_base64_is_decoded_once() -> None:
    assert received(m.Letter, {"body": "aGk=", "sent_on": "2030-01-31"}).body == b"hi"


@BOTH
@pytest.mark.parametrize(
    ("hint", "given"),
    [
        (m.Visit, {"day": "2030-01-31", "pair": [1, 2], "level": 2}),
        (list[m.Visit | m.Cat], [{"day": "2030-01-31"}]),
        (create_model("Scan", __base__=m.Visit, data=(bytes, ...)), {"day": "2030-01-31", "data": b"\xff"}),
        (m.Square, {"side": 2}),
        (m.Sample, {"sampleId": 1, "vector": [0.5]}),
        (m.Point, {"x": 1.0}),
        (dict[m.Level, int], {"1": 1}),
    ],
)
def test_json_can_call_a_tool(hint: Any, given: Any, typed: bool) -> None:
    with testing.connect([echo_of(hint)], typed_results=typed) as client:
        first = client.call("echo", x=given).value
        assert str(client.call("echo", x=first).value) == str(first)


def test_a_strict_model_stays_strict() -> None:
    with testing.connect([echo_of(m.Visit)]) as client, pytest.raises(errors.ToolError) as raised:
        client.call("echo", x={"day": "2030-01-31", "pair": ["1", 2]})
    assert raised.value.tool_message.endswith("not a valid Visit: pair.0: Input should be a valid integer")


def test_rejected_arguments_have_no_effect() -> None:
    def days(day: date) -> Iterator[date]:
        yield day

    def fails() -> None:
        raise TypeError

    with testing.connect([tool(echo_of(date)), days, fails]) as client:
        for call, maybe_done in [
            (lambda: client.call("echo", x="31.01.2030"), False),
            (lambda: client.call("echo", y=1), False),
            (lambda: list(client.stream("days", day="soon")), False),
            (lambda: client.call("fails"), True),
        ]:
            with pytest.raises(errors.ToolError) as raised:
                call()
            assert raised.value.maybe_done is maybe_done


def test_nested_arrays_stay_arrays_unless_the_result_is_stored() -> None:
    value = {"vectors": VECTORS, "__snakepit_array__": 1}
    get = tool(supports_streaming=True)(returning(dict, value))
    with testing.connect([get], typed_results=True) as client:
        for got in (client.call("get").value, *client.stream("get")):
            assert repr(got) == repr(value)
        for got in (client.call("get", idempotency_key="k").value, client.submit("get").result()):
            assert got["vectors"] == VECTORS.tolist()
    assert result(dict, value, typed=False)["vectors"] == VECTORS.tolist()
    assert result(list[NDArray[np.float32]], [VECTORS])[0].dtype == np.float32


def test_the_schema_of_a_result_is_reported_if_it_is_true() -> None:
    def users() -> Iterator[m.User]:
        yield STORED

    for typed, key in ((False, "user_id"), (True, "userId")):
        schema = output_schema(users, typed=typed)
        assert (schema["title"], list(schema["properties"])) == ("User", [key, "name"])
        page = output_schema(returning(m.Page[Decimal], None), typed=typed)
        assert page["properties"] == {"items": {"type": "array", "items": {"type": "string"}}}
        assert output_schema(returning(Any, None), typed=typed) is None
        # Without the setting, a duration is in seconds.
        assert bool(output_schema(returning(list[m.Order], None), typed=typed)) is typed


def test_an_unknown_annotation_is_refused() -> None:
    with pytest.raises(errors.Invalid, match="Unknown in its return annotation is not known at run time"):
        result(list["Unknown"], [])  # noqa: F821
    assert result("Unknown", 1, typed=False) == 1
    assert result(pydantic.JsonValue, [1]) == [1]


def test_an_undeclared_return_value_is_not_sent() -> None:
    def users() -> Iterator[m.User]:
        yield STORED
        return STORED

    with testing.connect([users], typed_results=True) as client:
        stream = client.stream("users")
        assert (list(stream), stream.result) == ([USER], None)
        assert client.submit("users").result() == USER


def test_the_warning_looks_only_at_samples(caplog: pytest.LogCaptureFixture) -> None:
    points = [m.Point(1.0)] * 10 + [m.Located(1.0)]
    with testing.connect([returning(list[m.Point], points)]) as client:
        for _ in range(10):
            client.call("get")
        points.reverse()
        client.call("get")
    assert not caplog.messages


def argument(hint: Any, value: Any, *, typed: bool = True) -> Any:
    got = []

    def take(x: Any) -> None:
        got.append(x)

    take.__annotations__["x"] = hint
    with testing.connect([take], typed_results=typed) as client:
        client.call("take", x=value)
    return got[0]


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        *[(NDArray[np.uint8], items) for items in ([1, 256], [1.5], ["a"], np.array([-1]))],
        (NDArray[np.float16] | None, [70000]),
        (Iterable[NDArray[np.uint8]], [[256]]),
        (m.Page[NDArray[np.uint8]], {"items": [[256]]}),
        (pydantic.HttpUrl, "nowhere"),
        (list[pydantic.IPvAnyAddress], ["1.2.3"]),
        (pydantic.PastDate | None, "2999-01-01"),
        (pydantic.AwareDatetime, "2030-01-31T00:00:00"),
    ],
)
def test_only_a_typed_pool_rejects_an_argument(hint: Any, value: Any) -> None:
    argument(hint, value, typed=False)
    with pytest.raises(errors.ToolError, match=r"argument x.* is not a valid") as raised:
        argument(hint, value)
    assert not raised.value.maybe_done


def test_only_a_typed_pool_converts_the_types_of_pydantic() -> None:
    assert argument(pydantic.SecretStr, "a").get_secret_value() == "a"
    assert argument(pydantic.PastDate, "2020-01-31") == date(2020, 1, 31)
    assert argument(pydantic.SecretStr, "a", typed=False) == "a"


def test_an_array_gets_the_first_dtype_that_fits() -> None:
    assert argument(Iterable[NDArray[np.uint8] | NDArray[np.float32]], [[0.5]])[0].dtype == np.float32


def test_an_adapter_with_its_own_encoding_is_never_typed() -> None:
    host = create_host(OldTools, slots=1, typed_results=True)
    assert [entry.results for entry in host.entries.values()] == [None] * len(host.specs)


def test_only_the_data_of_a_chunk_is_typed() -> None:
    part: Any = create_model("Part", data=(m.User, ...), is_final=(bool, False))

    def parts() -> Iterator[part]:
        yield part(data=STORED)

    with testing.connect([parts], typed_results=True) as client:
        assert list(client.stream("parts")) == [USER]
