"""Tests of the conversion of objects, which is the same for arguments, results, chunks and variables."""

from __future__ import annotations

import io
import json
import threading
from collections import Counter, OrderedDict, UserList, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from ipaddress import ip_address
from pathlib import Path, PurePosixPath
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

import numpy as np
import pytest
from pydantic import BaseModel, HttpUrl, RootModel

from snakepit._client._ops import tools, variables
from snakepit._client._scope import Scope
from snakepit._values import _chunks, _encoding, _tool_values
from snakepit._values._codec import Codec
from snakepit._values._encoding import encode_json
from snakepit.errors import Invalid

ID = UUID(int=7)


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Mode(StrEnum):
    FAST = "fast"


class Point(NamedTuple):
    x: int
    y: Any


@dataclass
class Answer:
    text: str
    scores: set[float] = field(default_factory=set)
    parent: Answer | None = None


@dataclass(frozen=True, slots=True)
class Frozen:
    day: date


class Order(BaseModel):
    id: UUID
    price: Decimal
    notes: list[Answer] = []
    took: timedelta = timedelta(0)
    at: Point = Point(0, 0)
    raw: bytes = b"\xff"


class Names(RootModel[list[str]]):
    pass


class Page(BaseModel):
    url: HttpUrl


class Own:
    def to_dict(self) -> dict[str, Any]:
        return {"own": Path("a")}


class Broken:
    def to_dict(self) -> dict[str, Any]:
        raise RuntimeError("no")


ORDER = {
    "id": str(ID),
    "price": "1.10",
    "notes": [{"text": "a", "scores": [0.5], "parent": None}],
    "took": 0.0,
    "at": [0, 0],
    "raw": b"\xff",
}
TABLE = [
    (Answer("hi", {3.0, 1.0}), {"text": "hi", "scores": [1.0, 3.0], "parent": None}),
    (
        Answer("a", parent=Answer("b")),
        {"text": "a", "scores": [], "parent": {"text": "b", "scores": [], "parent": None}},
    ),
    (Frozen(date(2024, 2, 29)), {"day": "2024-02-29"}),
    (Order(id=ID, price=Decimal("1.10"), notes=[Answer("a", {0.5})]), ORDER),
    (Names(["a", "b"]), ["a", "b"]),
    (Page(url=HttpUrl("https://example.com/a")), {"url": "https://example.com/a"}),
    (Point(1, (2,)), [1, [2]]),
    (Color.RED, "red"),
    (Level.LOW, 1),
    (Mode.FAST, "fast"),
    (Decimal("1.10"), "1.10"),
    (ID, str(ID)),
    (PurePosixPath("a/b"), "a/b"),
    (ip_address("::1"), "::1"),
    (datetime(2024, 2, 29, 1, 2, 3, tzinfo=UTC), "2024-02-29T01:02:03+00:00"),
    (date(2024, 2, 29), "2024-02-29"),
    (time(1, 2), "01:02:00"),
    (timedelta(minutes=1, milliseconds=500), 60.5),
    ({3, 1, 2}, [1, 2, 3]),
    (frozenset("ba"), ["a", "b"]),
    ({1, "a"}, ["a", 1]),
    (deque([2, 1]), [2, 1]),
    (UserList([1]), [1]),
    (range(3), [0, 1, 2]),
    ({"b": 1, "a": 2}.keys(), ["b", "a"]),
    ({"b": 1, "a": 2}.values(), [1, 2]),
    ({"b": 1}.items(), [["b", 1]]),
    (MappingProxyType({"a": 1}), {"a": 1}),
    (OrderedDict(a=1), {"a": 1}),
    (Counter("aa"), {"a": 2}),
    (Own(), {"own": "a"}),
    (np.array(["2024-02-29"], dtype="datetime64[D]"), ["2024-02-29"]),
    (np.datetime64("2024-02-29T01:02:03.5", "ns"), "2024-02-29T01:02:03.500000"),
    (np.timedelta64(1500, "ms"), 1.5),
    (np.array([Color.RED, None], dtype=object), ["red", None]),
    ({ID: 1, date(2024, 2, 29): 2, Color.RED: 3, 4: 5}, {str(ID): 1, "2024-02-29": 2, "red": 3, "4": 5}),
]


def _test_id(value: Any) -> str:
    return type(value).__name__


@pytest.mark.parametrize(("value", "form"), TABLE, ids=_test_id)
def test_object_has_the_same_form_everywhere(value: Any, form: Any) -> None:
    for encode in (_encoding.encode, _tool_values.encode, Codec().encode):
        assert _encoding.decode(*encode(value)) == form
        assert _encoding.decode(*encode({"a": [value]})) == {"a": [form]}
    data, _, metadata = _chunks.encode_chunk(_chunks.StreamChunk([value]))
    assert _chunks.decode_chunk(data, metadata) == [form]


def test_variable_type_is_that_of_the_form() -> None:
    kinds = [
        Codec().encode(value)[0].type_url.rpartition(".")[2] for value in (ID, {1}, Answer("a"), Level.LOW)
    ]
    assert kinds == ["string", "list", "map", "integer"]


def _cycle() -> list[Any]:
    cycle: list[Any] = []
    cycle.append(cycle)
    return cycle


def _generated() -> Iterator[int]:
    yield 1


@pytest.mark.parametrize(
    ("value", "path", "reason"),
    [
        (object(), "result", "is of type object"),
        (Answer, "result", "is of type type"),
        ({"items": [1, 2, 3, object()]}, 'result["items"][3]', "is of type object"),
        (Answer("a", parent=Answer("b", parent=object())),  # type: ignore[arg-type]
         'result["parent"]["parent"]', "is of type object"),
        ({1: {2j}}, 'result["1"][0]', "is of type complex"),
        ([_generated()], "result[0]", "list()"),
        (io.BytesIO(), "result", "its read() returns"),
        (type("Png", (type("Image", (), {"__module__": "PIL.Image"}),), {})(), "result", "send the bytes"),
        ({"a": Broken()}, 'result["a"]', "Broken.to_dict() failed: RuntimeError: no"),
        ({"a": {(1, 2): 3}}, 'result["a"]', "has a key of type tuple"),
        ({"a": {1: "a", "1": "b"}}, 'result["a"]', "has two keys"),
        ({"f": np.add}, 'result["f"]', "is of type numpy.ufunc"),
        ([np.longdouble(1)], "result[0]", "is of type numpy.longdouble"),
        (_cycle(), "result[0][0][0]", "is nested more than 100 deep"),
    ],
)  # fmt: skip
def test_error_contains_the_path(value: Any, path: str, reason: str) -> None:
    with pytest.raises(Invalid) as caught:
        _encoding.encode(value, name="result")
    assert str(caught.value).startswith(path)
    assert reason in str(caught.value)
    assert len(str(caught.value)) < 300


def test_endless_conversion_is_refused() -> None:
    class Ping:
        def to_dict(self) -> Pong:
            return Pong()

    class Pong:
        def to_dict(self) -> Ping:
            return Ping()

    for value in (Ping(), [Ping()]):
        with pytest.raises(Invalid, match="nested more than 100 deep"):
            _encoding.encode(value)


def test_json_is_portable() -> None:
    assert json.loads(encode_json([Color.RED, Decimal("0.1"), timedelta(seconds=2)])) == ["red", "0.1", 2.0]


def test_error_names_the_argument_or_variable() -> None:
    unsupported = {"id": object()}
    with pytest.raises(Invalid, match=r'^argument user\["id"\] is of type object') as caught:
        tools.call("greet", {"user": unsupported}, "")
    assert caught.value.hint.startswith("use a dict or a dataclass")
    for call in (variables.set_value, variables.register):
        with pytest.raises(Invalid, match=r'^variable user\["id"\] is of type object'):
            call(Scope("s"), "user", unsupported)


def test_settings_are_converted_too() -> None:
    constraints = {"choices": [*Color, np.int64(1)]}
    call = variables.register(Scope("s"), "x", "red", "choice", constraints=constraints)
    assert json.loads(call.request.constraints_json) == {"choices": ["red", 1]}
    with pytest.raises(Invalid, match="something in constraints is of type object"):
        variables.register(Scope("s"), "x", 1, constraints={"min": object()})


def test_pool_setting_replaces_errors_by_markers(monkeypatch: pytest.MonkeyPatch) -> None:
    result = {"price": Decimal("1.50"), "lock": threading.Lock(), "day": [date(2024, 2, 29), object]}
    with pytest.raises(Invalid, match='result\\["lock"\\] is of type'):
        _tool_values.encode_result(result)
    monkeypatch.setenv("SNAKEPIT_UNSERIALIZABLE_DETAIL", "type")
    lock = {"__ffi_unserializable__": True, "__type__": "_thread.lock"}
    kind = {"__ffi_unserializable__": True, "__type__": "builtins.type"}
    expected = {"price": "1.50", "lock": lock, "day": ["2024-02-29", kind]}
    assert _tool_values.decode(*_tool_values.encode_result(result)) == expected
    assert json.loads(_chunks.encode_chunk(result)[0]) == expected
    cyclic: list[Any] = [object()]
    cyclic.append(cyclic)
    with pytest.raises(Invalid, match="contains itself"):
        _tool_values.encode_result(cyclic)
