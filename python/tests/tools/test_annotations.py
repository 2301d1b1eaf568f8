"""Tests that arguments are converted to the annotated types of a tool's parameters."""

from __future__ import annotations

import datetime as dt
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, Optional, Protocol, TypedDict, TypeVar
from uuid import UUID

import pytest
from pydantic import BaseModel, Field
from pydantic.dataclasses import dataclass as pydantic_dataclass

import snakepit
from snakepit import tool
from snakepit._tools._tool import session_parameter, session_type
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit.worker._execution import _interface
from tests.support.arguments import parameter_readers
from tests.support.fake_node import Link

ID = UUID(int=7)
DAY = dt.date(2024, 2, 29)
T = TypeVar("T")


class Color(Enum):
    RED = "red"


class Level(IntEnum):
    LOW = 1


class Point(NamedTuple):
    x: int
    day: dt.date


@dataclass
class Answer:
    text: str
    day: dt.date | None = None
    parent: Answer | None = None
    length: int = field(init=False, default=0)

    def __post_init__(self) -> None:
        if not self.text:
            raise ValueError("text is empty")


class Square(BaseModel):
    width: float


class Rectangle(BaseModel):
    width: float
    height: float


@pydantic_dataclass
class Cash:
    amount: float


@pydantic_dataclass
class Transfer:
    amount: float
    account: str


@dataclass
class Payment:
    by: Cash | Transfer
    for_: list[Square] | list[Rectangle]


class Cat(BaseModel):
    kind: Literal["cat"]


class Dog(BaseModel):
    kind: Literal["dog"]
    age: int = 1


PET = Annotated[Cat | Dog, Field(discriminator="kind")]


class Order(BaseModel):
    id: UUID
    price: Decimal = Decimal("1.10")
    took: dt.timedelta = dt.timedelta(seconds=1)
    colors: set[Color] = {Color.RED}
    at: Point = Point(1, DAY)
    buyer: str = Field(default="ann", alias="buyerName")


class Options(TypedDict):
    depth: int


class Sized(Protocol):
    size: int


VALUES = [
    (Order, Order(id=ID)),
    (list[Order], [Order(id=ID)]),
    (Order | None, None),
    (Optional[Order], Order(id=ID)),  # noqa: UP045
    (Answer, Answer("a", DAY, Answer("b"))),
    (dict[str, Answer], {"x": Answer("a")}),
    (Point, Point(1, DAY)),
    (Options, {"depth": 1}),
    (Color, Color.RED),
    (Level, Level.LOW),
    (UUID, ID),
    (Decimal, Decimal("1.10")),
    (Path, Path("a/b")),
    (IPv4Address, IPv4Address("127.0.0.1")),
    (dt.datetime, dt.datetime(2024, 2, 29, 1, tzinfo=dt.UTC)),
    (dt.date, DAY),
    (dt.time, dt.time(1, 2)),
    (dt.timedelta, dt.timedelta(seconds=1.5)),
    (set, {1, 2}),
    (frozenset[UUID], frozenset([ID])),
    (tuple[int, ...], (1, 2)),
    (tuple[str, dt.date], ("a", DAY)),
    (deque, deque([1])),
    (dict[int, str], {1: "a"}),
    (Mapping[UUID, dt.date], {ID: DAY}),
    (Sequence[Color], [Color.RED]),
    (Annotated[UUID, "of the user"], ID),
    (str | UUID, str(ID)),
    (UUID | int, ID),
    (UUID | int, 5),
    (Answer | Point, Point(1, DAY)),
    (Literal["auto"] | Decimal, "auto"),
    (Square | Rectangle, Rectangle(width=2, height=3)),
    (list[Square | Rectangle | None], [Square(width=2), None, Rectangle(width=2, height=3)]),
    (Payment, Payment(Transfer(1, "a"), [Rectangle(width=2, height=3)])),
    (Answer | Square | Rectangle, Rectangle(width=2, height=3)),
    (list[PET], [Dog(kind="dog")]),
    (dict[str, Any] | Answer, {"text": "a"}),
]
# These annotations need no conversion.
KEPT = [
    str,
    bytes,
    Any,
    None,
    object,
    list,
    list[str],
    int | Any,
    dict,
    dict[str, Any],
    Sized,
    T,
    "Unknown",
]


def read(hint: Any, value: Any) -> Any:
    """Convert a caller's value as for a tool with this annotation."""

    def greet(user: Any) -> None: ...

    greet.__annotations__ = {"user": hint}
    arrived = _encoding.decode(*_encoding.encode(value))
    return _interface.convert({"user": arrived}, parameter_readers(greet))["user"]


@pytest.mark.parametrize(("hint", "value"), VALUES, ids=lambda value: str(value)[:40])
def test_argument_gets_its_annotated_type(hint: Any, value: Any) -> None:
    converted = read(hint, value)
    assert converted == value
    assert type(converted) is type(value)


def test_other_annotations_need_no_reader() -> None:
    for hint in KEPT:

        def greet(user: Any) -> None: ...

        greet.__annotations__ = {"user": hint, "return": UUID}
        assert parameter_readers(greet) == {}, hint


def test_numbers_and_aliases_are_accepted() -> None:
    assert read(Decimal, 1.1) == Decimal("1.1")
    assert read(dt.timedelta, 90) == dt.timedelta(seconds=90)
    assert read(Order, {"id": str(ID), "buyerName": "bob"}).buyer == "bob"


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (Order, {}, "argument user is not a valid Order: id: Field required$"),
        (Order, "x", "argument user is not a valid Order: "),
        (list[Order], [{"id": 5}], r"argument user\[0\] is not a valid Order: "),
        (list[Order], {"id": 5}, "argument user is a dict, not a list"),
        (Answer, {}, "argument user is not a valid Answer: .*missing 1 required positional argument: 'text'"),
        (Answer, {"text": ""}, "argument user is not a valid Answer: text is empty"),
        (
            Answer,
            {"text": "a", "x": 1},
            "argument user is not a valid Answer: .*unexpected keyword argument 'x'",
        ),
        (Answer, {"text": "a", "parent": {"text": "b", "day": "x"}},
         r'argument user\["parent"\]\["day"\] is not a valid date: '),
        (Answer, "a", "argument user is not a valid Answer: it is a str"),
        (Color, "blue", "argument user is not a valid Color: 'blue' is not a valid Color"),
        (UUID, "x", "argument user is not a valid UUID: "),
        (UUID, 5, "argument user is not a valid UUID: "),
        (Decimal, "x", "argument user is not a valid Decimal: "),
        (dict[int, str], {"a": "b"}, r'argument user\["a"\] is not a valid int: '),
        (dict[str, UUID], {"a": "b"}, r'argument user\["a"\] is not a valid UUID: '),
        (Order | None, 5, "argument user is not a valid Order: "),
        (UUID | dt.date, "x", "argument user is not a valid UUID: "),
        (Square | Rectangle, {}, "argument user is not a valid Square | Rectangle: "),
        (tuple[int, dt.date], [1], "argument user has 1 items, not 2"),
        (PET, {"kind": "cow"}, "argument user is not a valid .*Cat | .*Dog: Input tag 'cow'"),
    ],
)  # fmt: skip
def test_error_names_the_argument(hint: Any, value: Any, message: str) -> None:
    with pytest.raises(Invalid, match=f"(?s)^{message}"):
        read(hint, value)


def test_default_of_none_allows_none() -> None:
    def greet(day: dt.date = None, other: dt.date = DAY) -> None: ...  # type: ignore[assignment]  # noqa: RUF013

    readers = parameter_readers(greet)
    assert _interface.convert({"day": None}, readers) == {"day": None}
    assert _interface.convert({"day": "2024-02-29"}, readers) == {"day": DAY}
    with pytest.raises(Invalid, match="argument other is not a valid date"):
        _interface.convert({"other": None}, readers)


def test_unresolvable_annotation_does_not_affect_others() -> None:
    def greet(who: Nobody, day: dt.date, session: snakepit.Session) -> None: ...  # type: ignore[name-defined]  # noqa: F821

    assert list(parameter_readers(greet)) == ["day"]
    assert session_parameter(greet) == "session"


def test_session_can_be_imported_for_type_checkers_only() -> None:
    async def chat(text: str, ctx: AsyncSession | None = None) -> None: ...  # type: ignore[name-defined]  # noqa: F821

    def greet(ctx: Session | None = None) -> None: ...  # type: ignore[name-defined]  # noqa: F821

    assert (session_parameter(chat), session_type(chat)) == ("ctx", snakepit.AsyncSession)
    assert (session_parameter(greet), session_type(greet)) == ("ctx", snakepit.Session)


def test_tool_gets_instances(link: Link) -> None:
    day, answer = dt.date(2024, 2, 29), {"text": "a", "when": "2024-02-29", "tags": ["x"]}
    assert link.ask("annotated", day=day, answers=[answer]) == [
        "date",
        "Note",
        "set",
        {**answer, "when": "2024-03-01"},
    ]
    error = link.error(link.call("annotated", day="soon", answers=[]))
    assert (error.type, error.message) == (
        "Invalid",
        "argument day is not a valid date: Invalid isoformat string: 'soon'",
    )
    spec = next(spec for spec in link.hello.tools if spec.name == "annotated")
    assert [parameter.type for parameter in spec.parameters] == ["string", "list"]


def test_positional_only_parameters_are_refused() -> None:
    with pytest.raises(Invalid, match=r"the tool area takes a, b by position only.*remove the /"):

        @tool
        def area(a: int, b: int, /, scale: int = 1) -> int:
            return a * b * scale

    class Methods:
        @tool
        def area(self, /, a: int) -> int:
            return a

    assert Methods().area(2) == 2
