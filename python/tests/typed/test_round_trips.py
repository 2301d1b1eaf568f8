"""Tests that arguments and results of typed calls keep their classes, or that the call is refused."""

import sys
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta
from enum import Enum
from typing import Annotated, Any, Generic, Literal, TypedDict, TypeVar
from uuid import UUID, uuid4

import pytest
from pydantic import AfterValidator, BaseModel, Field, JsonValue, RootModel, computed_field, create_model

from snakepit import CallOptions, JobOptions, errors, testing, tool
from tests.support.real_nodes import local_cluster, needs_nodes

T = TypeVar("T")
DAY = date(2026, 1, 2)

Cat: Any = make_dataclass("Cat", [("name", str)])
Dog: Any = make_dataclass("Dog", [("name", str)])
Ok: Any = create_model("Ok", msg=(str, ...))
Err: Any = create_model("Err", msg=(str, ...))
Code: Any = create_model("Code", msg=(int, ...))
Maybe: Any = create_model("Maybe", msg=(str | None, ...))
Reply: Any = create_model("Reply", body=(Ok | Err, ...))
Found: Any = create_model("Found", id=(UUID | str, ...))
Yes: Any = create_model("Yes", __base__=Ok, kind=(Literal["yes"], "yes"))
No: Any = create_model("No", __base__=Ok, kind=(Literal["no"], "no"))


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class Stamped:
    id: UUID = field(init=False, default_factory=uuid4)


class Row(TypedDict):
    day: date
    cat: Cat


class Strict(BaseModel, strict=True):
    day: date
    pair: tuple[int, int]


class Square(BaseModel, extra="forbid"):
    side: int

    @computed_field
    def area(self) -> int:
        return self.side**2


class Plan(BaseModel):
    parts: dict[str, list[Square | Strict]]
    data: JsonValue = None
    next: "Plan | None" = None


class Patch(BaseModel):
    a: int | None = None
    id: UUID = Field(default_factory=uuid4)
    tags: list[str] = []


class Price(BaseModel):
    cents: Annotated[int, AfterValidator(lambda euros: euros * 100)]


@dataclass
class Growing:
    items: list[Any]

    def __post_init__(self) -> None:
        self.items.append(1)


class Size(Enum):
    SMALL = (1, 2)


STRICT = Strict(day=DAY, pair=(1, 2))


@tool
def patch(page: Page[Patch]) -> list[Any]:
    return [page.items[-1].model_dump(exclude_unset=True), repr(page.items[-1])]


@tool
def names(cats: Iterable[Cat]) -> Iterator[str]:
    yield from map(repr, cats)


@tool
def count(cats: Sequence[Cat]) -> int:
    return len(cats)


def _echo(parameter: Any, result: Any, seen: list[Any]) -> Any:
    def echo(x: Any) -> Any:
        seen.append(x)
        return x

    echo.__annotations__ = {"x": parameter, "return": result}
    return echo


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Page[Cat], Page([Cat("c")])),
        (Iterable[Cat], [Cat("c")]),
        (Row, {"day": DAY, "cat": Cat("c")}),
        (Counter[str], Counter("aab")),
        (dict[bool, int], {True: 1}),
        (Stamped, Stamped()),
        (Size, Size.SMALL),
        (Literal[Size.SMALL], Size.SMALL),
        (Strict, STRICT),
        (Square, Square(side=2)),
        (RootModel[list[Square]], RootModel[list[Square]]([Square(side=2)])),
        (Plan, Plan(parts={"a": [Square(side=2), STRICT]}, data={"side": 1, "area": 2})),
        (Found, Found(id="a")),
        (Yes | No, No(msg="a")),
        (Code | Ok, Ok(msg="1")),
        (list[Ok] | list[Yes], [Yes(msg="a")]),
        (Cat | dict[str, int] | str | None, Cat("c")),
        (date | datetime | Literal["never"], DAY),
    ],
)
def test_a_value_goes_there_and_back(hint: Any, value: Any) -> None:
    seen: list[Any] = []
    echo = _echo(hint, hint, seen)
    with testing.connect([echo]) as client:
        results = [client.call(echo, x=value).value, client.submit(echo, x=value).result()]
    assert repr(seen + results) == repr([value] * 4)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Ok | Err, Err(msg="a")),
        (Cat | Dog, Dog("d")),
        (Ok | Maybe, Maybe(msg="a")),
        (Reply, Reply(body=Err(msg="a"))),
        (Page[Cat | Dog], Page([Dog("d")])),
        (Page[Cat] | Page[Dog], Page([Dog("d")])),
        (list[Cat] | list[Dog], [Dog("d")]),
        (dict | Cat, Cat("c")),
        (list[int] | set[int], {1}),
        (str | date, DAY),
        (float | timedelta, timedelta(1)),
    ],
)
def test_an_ambiguous_union_is_refused_before_the_call(hint: Any, value: Any) -> None:
    seen: list[Any] = []
    for echo in (_echo(hint, Any, seen), _echo(Any, hint, seen)):
        with testing.connect([echo]) as client:
            with pytest.raises(errors.Invalid, match=r"was not called.*Literal field"):
                client.call(echo, x=value)
            client.call("echo", x=value)
    assert len(seen) == 2


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (Ok, Yes(msg="a"), "would lose its field kind"),
        (Ok, create_model("Fine", __base__=Ok)(msg="a"), "would arrive as"),
        (Annotated[list[Strict], Field(max_length=1)], [STRICT, STRICT], "at most 1"),
    ],
)
def test_a_wrong_argument_is_refused(hint: Any, value: Any, message: str) -> None:
    echo = _echo(hint, Any, [])
    with testing.connect([echo]) as client, pytest.raises(errors.Invalid, match=message):
        client.call(echo, x=value)


@pytest.mark.parametrize("value", [Price(cents=2), Growing([])])
def test_a_class_cannot_alter_a_value_twice(value: Any) -> None:
    takes, returns = _echo(type(value), Any, []), _echo(Any, type(value), [])
    for echo, error in ((takes, errors.Invalid), (returns, errors.WrongResult)):
        with testing.connect([echo]) as client, pytest.raises(error, match="changes when"):
            client.call(echo, x=value)


def test_a_generator_can_return_none() -> None:
    def steps(end: str | None) -> Generator[int, None, str | None]:
        yield 1
        return end

    def alike() -> Generator[int, None, int | None]:
        yield 1

    with testing.connect([steps, alike]) as client:
        assert [client.submit(steps, end=end).result() for end in ("a", None)] == ["a", None]
        with pytest.raises(errors.Invalid, match="its last item"):
            client.submit(alike)


@pytest.mark.parametrize("value", [Yes(msg="a"), Reply(body=Yes(msg="a"))])
def test_a_call_by_name_does_not_drop_the_fields_of_a_subclass(value: Any) -> None:
    seen: list[Any] = []
    echo = _echo(Ok if isinstance(value, Ok) else Reply, Any, seen)
    with (
        testing.connect([echo]) as client,
        pytest.raises(errors.SnakepitError, match="would lose its field kind"),
    ):
        client.call("echo", x=value)
    assert not seen


@needs_nodes
def test_arguments_on_a_node() -> None:
    last, cats = Patch(a=1), (Cat("c"),)
    last.tags.append("changed in place")
    page, expected = Page([*[Patch()] * 3000, last]), [{"a": 1}, repr(last)]
    with local_cluster(adapter=sys.modules[__name__], workers=1) as cluster, cluster.connect() as client:
        assert list(client.stream(names, cats=cats)) == ["Cat(name='c')"]
        assert list(client.stream("names", cats=cats)) == ["Cat(name='c')"]
        assert client.call(CallOptions(idempotency_key="k").bind(patch), page=page).value == expected
        assert client.call("patch", page=page, idempotency_key="k").recorded
        for _ in range(2):
            assert client.submit(JobOptions(job_name="p").bind(patch), page=page).result() == expected
        job = client.submit("count", cats=cats, job_name="c")
        assert client.submit(JobOptions(job_name="c").bind(count), cats=cats).id == job.id
