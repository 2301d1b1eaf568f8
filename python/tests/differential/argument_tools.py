"""One tool for each kind of annotation, with a correctly typed value. 0.10.0 can import this module too."""

import collections
import dataclasses
import enum
import json
import re
from collections.abc import Iterable, Iterator, Sequence, Set
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID

import annotated_types
import attrs
import msgspec
import numpy as np
import pydantic
from typing_extensions import TypeAliasType

from snakepit import tool
from snakepit._values import _encoding

T = TypeVar("T")
DAY, MOMENT = date(2027, 1, 5), datetime(2027, 1, 5, 9, tzinfo=UTC)


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Level(enum.IntEnum):
    LOW = 1


@dataclasses.dataclass
class Tree:
    size: int
    children: list["Tree"] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Label:
    size: str


@dataclasses.dataclass
class Page(Generic[T]):
    items: list[T]


@attrs.define
class Pin:
    color: Color
    weight: float = 1.0


class Point(NamedTuple):
    x: int
    day: date = DAY


class Span(TypedDict):
    start: date
    days: NotRequired[int]


class Packet(msgspec.Struct):
    ports: set[int]
    size: Annotated[int, msgspec.Meta(ge=1)] = 1


class Order(pydantic.BaseModel):
    count: int = pydantic.Field(alias="itemCount", le=100)
    paid: bool = False
    at: datetime = MOMENT
    ids: set[int] = set()
    tree: Tree | None = None


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]
    lives: int


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]
    weight: float


class Visit(pydantic.BaseModel):
    name: Annotated[str, pydantic.AfterValidator(str.strip)]
    at: datetime


@pydantic.dataclasses.dataclass
class Sale:
    price: Decimal
    count: int


# The tools whose annotations 0.10.0 leaves unconverted in a call by name.
NEWLY_CONVERTED = {
    "literal_of_enum": (Literal[Color.RED], Color.RED),
    "literal_number": (Literal[1, 5], 5),
    "typed_dict": (Span, {"start": DAY, "days": 2}),
    "iterable": (Iterable[date], [DAY]),
    "abstract_set": (Set[int], {1, 2}),
    "ordered": (collections.OrderedDict[str, date], collections.OrderedDict(a=DAY)),
    "counter": (collections.Counter[str], collections.Counter("a")),
    "generic": (Page[date], Page([DAY])),
    "alias": (TypeAliasType("Days", list[date]), [DAY]),
    "generic_alias": (TypeAliasType("Pair", tuple[T, T], type_params=(T,))[date], (DAY, DAY)),
    "union_of_lists": (list[str] | list[Tree], [Tree(1)]),
    "union_by_field_type": (Tree | Label, Label("1")),
}
CASES = NEWLY_CONVERTED | {
    "integer": (int, 5),
    "number": (float, 1.5),
    "flag": (bool, True),
    "text": (str, "a"),
    "nothing": (None, None),
    "anything": (Any, [1]),
    "unresolved": ("Missing", [1]),
    "literal": (Literal["x", "y"], "x"),
    "optional": (int | None, 5),
    "auto": (Literal["auto"] | int, "auto"),
    "id_or_number": (UUID | int, UUID(int=1)),
    "day_or_moment": (date | datetime, MOMENT),
    "color": (Color, Color.RED),
    "level": (Level, Level.LOW),
    "day": (date, DAY),
    "duration": (timedelta, timedelta(seconds=1.5)),
    "price": (Decimal, Decimal("1E+3")),
    "numbers": (list[float], [1.5, 2]),
    "texts": (Sequence[str], ["a"]),
    "unique": (frozenset[int], frozenset([1, 2])),
    "pair": (tuple[int, str], (1, "a")),
    "counts": (dict[str, int], {"a": 1}),
    "by_number": (dict[int, bool], {1: True}),
    "by_literal": (dict[Literal["a"], Any], {"a": 1}),
    "tree": (Tree, Tree(1, [Tree(2)])),
    "pin": (Pin, Pin(Color.RED)),
    "point": (Point, Point(1)),
    "packet": (Packet, Packet({1, 2})),
    "orders": (list[Order], [Order(itemCount=1, ids={1, 2}, tree=Tree(1))]),
    "cats": (list[Cat], [Cat(kind="cat", lives=1)]),
    "visits": (list[Visit], [Visit(name="a", at=MOMENT)]),
    "pet": (Annotated[Cat | Dog, pydantic.Field(discriminator="kind")], Dog(kind="dog", weight=1.5)),
    "pets": (list[Cat | Dog], [Cat(kind="cat", lives=1)]),
    "sale": (Sale, Sale(Decimal("1.5"), 1)),
    "array": (np.ndarray, np.array(["a"])),
    "field": (Annotated[int, pydantic.Field(gt=0, multiple_of=5)], 5),
    "interval": (Annotated[float, annotated_types.Interval(ge=1, lt=5)], 1.5),
    "meta_number": (Annotated[float, msgspec.Meta(le=5, multiple_of=0.5)], 1.5),
    "meta_text": (Annotated[str, msgspec.Meta(pattern="^[a-z]+$", max_length=3)], "a"),
    "meta_list": (Annotated[list[int], msgspec.Meta(min_length=1)], [1]),
}
# What `variants` puts in place of each part of a value.
REPLACEMENTS = [
    *(None, True, 0, 1, 5, 500, 5.0, 1.25, "", "a", "a\n", "5", "true", "red", "20270105"),
    *([], [1], ["a"], [1, 1], {}, {"a": 1}),
]


def as_json(value: Any) -> Any:
    """A value as an HTTP caller writes it."""
    plain = json.loads(_encoding.encode_json(value))
    return json.loads(json.dumps(plain).replace('[{"count"', '[{"itemCount"'))


def may_be_converted(value: Any) -> bool:
    """Whether a value has a number or a boolean as text, which workers accept although HTTP doesn't."""
    return re.search(r'"(\d+|true|)"(?!:)', json.dumps(value)) is not None


def variants(value: Any) -> Iterator[Any]:
    """A JSON value, and all that differ from it in one place."""
    yield from (value, *REPLACEMENTS)
    if isinstance(value, list):
        yield [*value, *value[:1]]
        for n, item in enumerate(value):
            yield from ([*value[:n], other, *value[n + 1 :]] for other in variants(item))
    elif isinstance(value, dict):
        yield {**value, "other": 1}
        for key, item in value.items():
            yield {name: part for name, part in value.items() if name != key}
            yield from ({**value, key: other} for other in variants(item))


def _tool(name: str, hint: Any) -> Any:
    def show(x: Any) -> str:
        return repr(x)

    show.__annotations__ = {"x": hint}
    return tool(name=name)(show)


TOOLS = {name: _tool(name, hint) for name, (hint, _) in CASES.items()}
globals().update({f"show_{name}": function for name, function in TOOLS.items()})
