"""Tools of all shapes."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from dataclasses import dataclass
from datetime import date
from typing import Any, ParamSpec, TypeVar, cast

from pydantic import BaseModel

from snakepit import AsyncSession, AsyncTransaction, Session, StreamChunk, Transaction, durable, tool

P = ParamSpec("P")
R = TypeVar("R")


@dataclass
class Point:
    x: float


class Order(BaseModel):
    day: date


def logged(function: Callable[P, R]) -> Callable[P, R]:
    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        return function(*args, **kwargs)

    return call


@tool
def step(session: Session, rate: float) -> Point:
    return Point(session.add("x", rate))


@tool(name="points.move")
@logged
def move(point: Point, by: float = 1) -> Point:
    return Point(point.x + by)


@tool
async def book(ctx: AsyncSession, order: Order) -> list[Order]:
    return [Order(day=order.day)]


@tool
async def origin() -> Point:
    return Point(0)


@tool
def pay(session: Transaction, amount: int) -> Point:
    return Point(amount)


@durable(retries=1)
async def refund(session: AsyncTransaction, amount: int) -> Point:
    return Point(-amount)


@tool
def has_session(session: Session | None = None) -> bool:
    return session is not None


@tool
def walk(to: int) -> Iterator[Point]:
    yield from map(Point, range(to))


@tool
async def fly(session: AsyncSession, to: int) -> AsyncIterator[Point]:
    yield Point(to)


@durable
def train(session: Session) -> Generator[int, None, Point]:
    yield 1
    return Point(2)


@tool
def hop() -> Generator[Point, None, None]:
    yield Point(1)


@tool
def chunks() -> Iterator[StreamChunk]:
    yield StreamChunk(1, is_final=True)


@tool
def clash(options: int, pool: str, timeout_s: int) -> tuple[int, str, int]:
    return options, pool, timeout_s


@tool
def echo(value: Any) -> Any:
    return value


@tool
def claim(value: Any) -> Point:
    return cast(Point, value)


@tool
async def configure(session: AsyncSession, settings: dict[str, Any]) -> Point:
    return Point(len(settings))


@tool
def claim_each(values: list[Any]) -> Iterator[Point]:
    yield from values


class Shop:
    @tool
    def price(self, session: Session, count: int) -> Point:
        return Point(count)
