"""Tests of the JSON Schemas of tools: what they say, and that the worker accepts what they allow."""

from __future__ import annotations

import asyncio
import collections
import dataclasses
import enum
import math
import re
import threading
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID

import annotated_types
import attrs
import msgspec
import numpy as np
import pandas as pd
import pydantic
import pytest
from jsonschema import Draft202012Validator
from pydantic import Field

from snakepit import Adapter, AsyncSession, Session, ToolInfo, Transaction, testing, tool
from snakepit._offers.source import create_host
from snakepit._tools._annotations import parameter_readers
from snakepit_bridge import base_adapter

INTEGER, NUMBER, TEXT, NULL = ({"type": name} for name in ("integer", "number", "string", "null"))
BYTES = {**TEXT, "contentEncoding": "base64"}


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Order:
    item: Annotated[str, "What to buy"]
    secret: dataclasses.InitVar[int] = 0
    tags: list[str] = dataclasses.field(default_factory=list)
    total: float = dataclasses.field(init=False, default=0.0)


@attrs.define
class Account:
    _key: str
    notes: list[str] = attrs.Factory(list)


class Point(NamedTuple):
    x: int
    y: int = 0


class Filter(TypedDict):
    title: str
    limit: NotRequired[int]


class Upload(pydantic.BaseModel, arbitrary_types_allowed=True):
    title: str = Field(alias="Title", min_length=1)
    color: Color = Color.RED
    data: bytes | None = None
    lock: threading.Event | None = None


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]
    weight: float = Field(default=math.inf, le=math.inf)


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]


class Event(msgspec.Struct, rename="camel"):
    user_id: Annotated[int, msgspec.Meta(ge=1)]


@dataclasses.dataclass
class Tree:
    children: list[Tree]


class Comment(pydantic.BaseModel):
    replies: list[Comment]


def array(items: Any, **more: Any) -> dict[str, Any]:
    return {"type": "array", "items": items, **more}


def record(properties: dict[str, Any], *required: str, **more: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "required": list(required), **more}


def described(function: Any) -> ToolInfo:
    with testing.connect([function]) as client:
        (info,) = client.tools()
    Draft202012Validator.check_schema(info.input_schema)
    return info


def taking(hint: Any) -> Any:
    def function(x: Any) -> None: ...

    function.__annotations__["x"] = hint
    return function


_POINT = {"x": INTEGER, "y": {**INTEGER, "default": 0}}
_COLOR = {**TEXT, "enum": ["red", "blue"], "title": "Color"}
_ORDER = {
    "item": {**TEXT, "description": "What to buy"},
    "secret": {**INTEGER, "default": 0},
    "tags": array(TEXT),
    "total": {**NUMBER, "readOnly": True},
}
_UPLOAD = {
    "Title": {**TEXT, "minLength": 1},
    "color": {**_COLOR, "default": "red"},
    "data": {"anyOf": [BYTES, NULL], "default": None},
    "lock": {"anyOf": [{}, NULL], "default": None},
}
# An annotation, its schema, and a valid argument.
CASES: list[tuple[Any, dict[str, Any], Any]] = [
    (int, INTEGER, 1),
    (float, NUMBER, 0.5),
    (str, TEXT, "a"),
    (bool, {"type": "boolean"}, True),
    (bytes, BYTES, "AA=="),
    (Any, {}, [1]),
    (threading.Event, {}, 1),
    ("Unknown", {}, 1),
    (NewType("UserId", int), INTEGER, 1),
    (str | None, {"anyOf": [TEXT, NULL]}, None),
    (int | str, {"anyOf": [INTEGER, TEXT]}, "a"),
    (int | Any, {}, "a"),
    (Literal["a", "b"], {**TEXT, "enum": ["a", "b"]}, "b"),
    (Literal["a", 1, None], {"enum": ["a", 1, None]}, 1),
    (Color, _COLOR, "red"),
    (enum.Flag("Rights", "READ WRITE"), INTEGER, 3),
    (list, array({}), [1, "a"]),
    (list[int], array(INTEGER), [1]),
    (Sequence[bytes], array(BYTES), ["AA=="]),
    (collections.deque[int], array(INTEGER), [1]),
    (set[str], array(TEXT, uniqueItems=True), ["a"]),
    (tuple[int, ...], array(INTEGER), [1, 2]),
    (
        tuple[int, str],
        array({}, prefixItems=[INTEGER, TEXT], minItems=2, maxItems=2),
        [1, "a"],
    ),
    (dict, {"type": "object", "additionalProperties": True}, {"a": 1}),
    (Mapping[str, float], {"type": "object", "additionalProperties": NUMBER}, {"a": 1}),
    (
        dict[Color, int],
        {"type": "object", "additionalProperties": INTEGER, "propertyNames": _COLOR},
        {"red": 1},
    ),
    (
        dict[int, str],
        {"type": "object", "additionalProperties": TEXT, "propertyNames": {"pattern": "^-?[0-9]+$"}},
        {"1": "a"},
    ),
    (date, {**TEXT, "format": "date"}, "2026-01-31"),
    (datetime, {**TEXT, "format": "date-time"}, "2026-01-31T12:00:00Z"),
    (time, {**TEXT, "format": "time"}, "12:00:00Z"),
    (timedelta, {**NUMBER, "description": "seconds"}, 1.5),
    (UUID, {**TEXT, "format": "uuid"}, str(UUID(int=1))),
    (IPv4Address, {**TEXT, "format": "ipv4"}, "192.0.2.1"),
    (Path, TEXT, "a/b"),
    (Decimal, {"anyOf": [NUMBER, TEXT]}, "0.10"),
    (np.ndarray, array({}), [[1, 2]]),
    (np.typing.NDArray[np.float64], array({}), [1.0]),
    (pd.Series, {"anyOf": [array({}), {"type": "object"}]}, {"a": 1}),
    (
        Order,
        record(_ORDER, "item", additionalProperties=False, title="Order"),
        {"item": "tea", "secret": 1, "total": 2},
    ),
    (
        Account,
        record({"_key": TEXT, "notes": array(TEXT)}, "_key", additionalProperties=False, title="Account"),
        {"_key": "k"},
    ),
    (Filter, record({"title": TEXT, "limit": INTEGER}, "title", title="Filter"), {"title": "a"}),
    (
        Point,
        {
            "anyOf": [
                record(_POINT, "x", additionalProperties=False, title="Point"),
                array({}, prefixItems=list(_POINT.values()), minItems=1, maxItems=2),
            ]
        },
        [1],
    ),
    (Upload, record(_UPLOAD, "Title", title="Upload"), {"Title": "a", "color": "blue"}),
    (
        Annotated[Cat | Dog, Field(discriminator="kind")],
        {
            "anyOf": [
                record({"kind": {**TEXT, "const": "cat"}, "weight": NUMBER}, "kind", title="Cat"),
                record({"kind": {**TEXT, "const": "dog"}}, "kind", title="Dog"),
            ]
        },
        {"kind": "dog"},
    ),
    (Event, record({"userId": {**INTEGER, "minimum": 1}}, "userId", title="Event"), {"userId": 1}),
    (Annotated[int, "How many"], {**INTEGER, "description": "How many"}, 1),
    (Annotated[int, Field(ge=1, description="Few")], {**INTEGER, "minimum": 1, "description": "Few"}, 1),
    (Annotated[int | None, Field(lt=5)], {"anyOf": [{**INTEGER, "exclusiveMaximum": 5}, NULL]}, 4),
    (Annotated[int, annotated_types.MultipleOf(2)], {**INTEGER, "multipleOf": 2}, 4),
    (Annotated[float, annotated_types.Interval(gt=0, le=math.inf)], {**NUMBER, "exclusiveMinimum": 0}, 1),
    (Annotated[str, Field(max_length=3, pattern="^a")], {**TEXT, "maxLength": 3, "pattern": "^a"}, "ab"),
    (Annotated[str, Field(pattern=re.compile("a", re.IGNORECASE))], TEXT, "A"),
    (Annotated[list[int], annotated_types.Len(1, 2)], array(INTEGER, minItems=1, maxItems=2), [1]),
    (
        Annotated[dict, msgspec.Meta(max_length=1)],
        {"type": "object", "additionalProperties": True, "maxProperties": 1},
        {},
    ),
    (Annotated[bytes, Field(max_length=4)], {**BYTES, "maxLength": 8}, "AA=="),
    (Annotated[date, Field(gt=date(2020, 1, 1))], {**TEXT, "format": "date"}, "2026-01-31"),
    (
        Annotated[timedelta, Field(le=timedelta(minutes=1)), "Pause"],
        {**NUMBER, "maximum": 60, "description": "Pause (seconds)"},
        60,
    ),
    # pydantic decodes this text, so the node must not.
    (pydantic.Base64Bytes, {**TEXT, "format": "base64"}, "AA=="),
]


@pytest.mark.parametrize(("hint", "schema", "argument"), CASES, ids=[str(case[0])[:50] for case in CASES])
def test_schema_of_a_type(hint: Any, schema: dict[str, Any], argument: Any) -> None:
    function = taking(hint)
    whole = described(function).input_schema
    assert whole == record({"x": schema}, "x", additionalProperties=False)
    Draft202012Validator(whole).validate({"x": argument})
    for reader in parameter_readers(function).values():
        reader(argument)


def test_both_forms_of_a_table() -> None:
    function = taking(pd.DataFrame)
    for table in ({"a": [1, 2]}, [{"a": 1}, {"a": 2}]):
        Draft202012Validator(described(function).input_schema).validate({"x": table})
        assert parameter_readers(function)["x"](table)["a"].tolist() == [1, 2]


@pytest.mark.parametrize(("kind", "field"), [(Tree, "children"), (Comment, "replies")])
def test_only_recursive_types_have_references(kind: type, field: str) -> None:
    schema = described(taking(kind)).input_schema
    assert schema["$defs"] == {kind.__name__: schema["properties"]["x"]}
    assert schema["properties"]["x"]["properties"] == {field: array({"$ref": f"#/$defs/{kind.__name__}"})}
    validator = Draft202012Validator(schema)
    assert validator.is_valid({"x": {field: [{field: []}]}})
    assert not validator.is_valid({"x": {field: [{field: [1]}]}})


def test_defaults_and_other_arguments() -> None:
    def function(
        plain,  # type: ignore[no-untyped-def]
        *rest: int,
        rate: float = 0.1,
        limit: int = None,  # type: ignore[assignment]  # noqa: RUF013
        color: Color = Color.BLUE,
        data: bytes = b"\0",
        bound: float = math.inf,
        long: str = "a" * 2000,
        page: int = Field(default=1, ge=1),
        size: int = Field(description="How large"),
        tags: list[str] = Field(default_factory=list),  # noqa: B008
        **others: Any,
    ) -> None: ...

    properties = {
        "plain": {},
        "rate": {**NUMBER, "default": 0.1},
        "limit": {"anyOf": [INTEGER, NULL], "default": None},
        "color": {**_COLOR, "default": "blue"},
        "data": {**BYTES, "default": "AA=="},
        "bound": NUMBER,
        "long": TEXT,
        "page": {**INTEGER, "minimum": 1, "default": 1},
        "size": {**INTEGER, "description": "How large"},
        "tags": array(TEXT),
    }
    assert described(function).input_schema == record(properties, "plain", "size", additionalProperties=True)


def test_texts() -> None:
    def find(text: str, limit: Annotated[int, "At most"] | None = None) -> None:
        """Find notes.

        The newest come first.

        Args:
            text: What to look
                for.
            limit: Not used, because the annotation has a text.
        """

    info = described(find)
    assert info.description == "Find notes.\n\nThe newest come first."
    texts = ["What to look for.", "At most"]
    assert [schema["description"] for schema in info.input_schema["properties"].values()] == texts
    (spec,) = create_host([tool("Search.")(find)], slots=1).specs
    assert (spec.description, [parameter.description for parameter in spec.parameters]) == ("Search.", texts)


def test_type_that_cannot_be_described_allows_any_value() -> None:
    class Broken:
        @property
        def ge(self) -> int:
            raise RuntimeError

    # Each level doubles the size of the schema.
    huge: Any = int
    for level in range(40):
        huge = dataclasses.make_dataclass(f"Level{level}", [("a", huge), ("b", huge)])
    for hint in (Annotated[int, Broken()], huge):
        assert described(taking(hint)).input_schema["properties"] == {"x": {}}


def test_use_of_the_session() -> None:
    def none(session: str) -> None: ...
    def required(session: Session) -> None: ...
    def atomic(ctx: Transaction) -> None: ...
    def with_default(session: AsyncSession = None) -> None: ...  # type: ignore[assignment]
    def with_none(session: Session | None) -> None: ...

    async def list_tools() -> list[ToolInfo]:
        async with testing.connect_async([none, required, atomic, with_default, with_none]) as client:
            return await client.tools()

    assert [
        (info.name, info.session, *info.input_schema["properties"]) for info in asyncio.run(list_tools())
    ] == [
        ("atomic", "required"),
        ("none", "none", "session"),
        ("required", "required"),
        ("with_default", "optional"),
        ("with_none", "optional"),
    ]


def test_optional_session_is_none_if_the_caller_gives_none() -> None:
    def plain(session: Session | None) -> bool:
        return session is None

    def atomic(session: Transaction = None) -> bool:  # type: ignore[assignment]
        return session is None

    with testing.connect([plain, atomic]) as client:
        for name in ("plain", "atomic"):
            assert client.call(name).value
            assert not client.call(name, client.create_session("s")).value


class Own(Adapter):
    @tool
    def add(self, amount: int) -> None: ...


class Bridged(base_adapter.BaseAdapter):
    @base_adapter.tool()
    def add(self, amount: int) -> None: ...


@pytest.mark.parametrize("adapter", [Own, Bridged])
def test_each_method_of_an_adapter_may_use_the_session(adapter: type) -> None:
    with testing.connect(adapter) as client:
        (info,) = client.tools()
    assert (info.session, info.input_schema["properties"]) == ("optional", {"amount": INTEGER})
