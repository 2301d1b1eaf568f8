"""Types whose JSON is easy to get wrong."""

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, TypeVar
from uuid import UUID

import attrs
import msgspec
import numpy as np
import pydantic
from numpy.typing import NDArray
from pydantic import Base64Bytes, BaseModel, Field, PlainSerializer, computed_field
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

T = TypeVar("T")
DAY = date(2030, 1, 31)


class Level(Enum):
    LOW = 1
    HIGH = 2


class User(BaseModel):
    user_id: int = Field(alias="userId")
    name: str = "ann"


class Stored(User):
    hashed: str = "secret value"


class Upload(BaseModel):
    data: Base64Bytes


Stamp = Annotated[date, PlainSerializer(lambda day: f"{day}T00:00:00", return_type=str, when_used="json")]


class Photo(BaseModel):
    raw: bytes
    preview: Base64Bytes
    shutter: timedelta
    taken: Stamp


class Visit(BaseModel, strict=True):
    day: date
    pair: tuple[int, int] = (0, 0)
    level: Level = Level.LOW


class Order(BaseModel, alias_generator=to_camel):
    order_id: UUID
    paid_at: datetime | None
    took: timedelta
    price: Decimal
    levels: dict[int, Level]
    buyers: list[User]


class Square(BaseModel, extra="forbid"):
    side: int = Field(serialization_alias="length")

    @computed_field
    def area(self) -> int:
        return self.side**2


class Sample(BaseModel, arbitrary_types_allowed=True):
    sample_id: int = Field(alias="sampleId")
    vector: NDArray[np.float32]


class Cat(BaseModel):
    kind: Literal["cat"]


class Dog(BaseModel):
    kind: Literal["dog"]
    age: int


@pydantic.dataclasses.dataclass
class Letter:
    body: Base64Bytes
    sent_on: date = Field(alias="sentOn")


@dataclass
class Point:
    x: float
    day: date = None  # type: ignore[assignment]
    tags: list[str] = field(default_factory=list)


@dataclass
class Located(Point):
    address: str = "secret value"


@dataclass
class Page(Generic[T]):
    items: list[T]


@attrs.define
class Trial:
    _rate: float
    took: timedelta


class Event(msgspec.Struct, rename="camel", tag=True):
    on_day: date
    took: timedelta
    data: bytes


class Pair(NamedTuple):
    day: date
    level: Level


class Row(TypedDict):
    day: date
    note: NotRequired[str]


def echo_of(hint: Any) -> Any:
    """The tool `echo(x: T) -> T`."""

    def echo(x: Any) -> Any:
        return x

    echo.__annotations__ = {"x": hint, "return": hint}
    return echo


def returning(hint: Any, value: Any) -> Any:
    """The tool `get() -> T`, which returns this value."""

    def get() -> Any:
        return value

    get.__annotations__ = {"return": hint}
    return get
