"""Jobs whose steps return objects, which are stored as JSON with a description of their types."""

from dataclasses import dataclass
from decimal import Decimal

from snakepit import Session, Transaction, durable, step, workflow


@dataclass
class Price:
    amount: Decimal


@step
def quote(count: int):
    return [Price(Decimal("19.90"))] * count


@workflow
def flow(session: Session, count: int) -> None:
    quote(count)


@durable
def job(session: Session, count: int) -> None:
    quote(count)


@durable
def with_writes(session: Transaction, count: int) -> None:
    @step(name="quote")
    def quote_and_note(count: int):
        session["count"] = count
        return quote.__wrapped__(count)

    quote_and_note(count)
