"""The model of 2 KB that the steps of `scripts/bench chat` pass on. It needs pydantic."""

from __future__ import annotations

from pydantic import BaseModel

from bench_lib.programs.chats import digest


class Line(BaseModel):
    """A position of an order."""

    sku: str
    title: str
    quantity: int
    price: float


class Order(BaseModel):
    """An order, whose JSON has 2 KB."""

    id: str
    customer: str
    lines: list[Line]


LINES = [
    Line(sku=f"sku-{number:04}", title=3 * digest(str(number)), quantity=number, price=number + 0.95)
    for number in range(20)
]


def create(text: str) -> Order:
    """Return an order with this id."""
    return Order(id=text, customer="ada@example.com", lines=LINES)


def advance(order: Order) -> Order:
    """Do the work of one durable step, which only changes the id."""
    return order.model_copy(update={"id": digest(order.id)})
