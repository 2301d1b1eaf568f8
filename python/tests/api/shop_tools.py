"""Tools whose models a generated client must keep apart, or share."""

import enum
from collections.abc import Iterator
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from typing import Any, Literal

import numpy as np
import pandas as pd
from pydantic import BaseModel, Field

from snakepit import durable, tool


class Address(BaseModel):
    street: str


class OrderStatus(enum.Enum):
    OPEN = "open"
    PAID = "paid"


class Order(BaseModel):
    shipping: Address = Field(description="Where to send it.")
    billing: Address | None = None
    # A generator would call this enum OrderStatus too.
    status: Literal["new", "repeated"] = "new"


@dataclass
class Receipt:
    total: int
    status: OrderStatus


@dataclass
class Job:
    """The API has a model with this name, and generated code has a `Response`."""

    parts: list["Job"] = field(default_factory=list)


@dataclass
class Response:
    text: str


Host = make_dataclass("Address", [("port", int)])


@tool
def order(order: Order, status: OrderStatus = OrderStatus.PAID) -> Receipt:
    return Receipt(len(order.shipping.street), status)


@tool
def ping(address: Host) -> None:
    raise ValueError(f"port {address.port} is closed")


@tool
def plan(job: Job) -> Response:
    return Response(f"{len(job.parts)} parts")


@tool
def find(key: int | str) -> int | str:
    return key


@durable
def ship(to: Address) -> Receipt:
    return Receipt(len(to.street), OrderStatus.OPEN)


@tool
def track() -> Iterator[Receipt]:
    yield Receipt(1, OrderStatus.OPEN)


@tool
def label(
    image: bytes,
    tags: list[str],
    note: str | None,
    weights: np.ndarray,
    *,
    pages: list[bytes] | None = None,
    sizes: list[int] | None = None,
    grid: list[list[int]] | None = None,
    homes: list[Address] | None = None,
    home: Address | None = None,
    day: date | None = None,
    status: OrderStatus | None = None,
    table: pd.DataFrame | None = None,
) -> Any:
    """Returns what it has got, without the nulls of optional parameters."""
    given = {name: value for name, value in locals().items() if value is not None or name == "note"}
    return given | {"image": image.decode()} | ({"pages": list(map(bytes.decode, pages))} if pages else {})
