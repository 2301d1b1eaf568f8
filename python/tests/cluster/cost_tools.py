"""Tools whose cost doesn't depend on the speed of the machine."""

from __future__ import annotations

import time
from collections.abc import Iterator

from snakepit import Transaction, durable, step, tool, workflow
from snakepit._client import _sent_values
from snakepit.worker._calls import _stored_steps
from snakepit.worker._wire import _outbox
from tests.support.waiting import FOREVER_S

# No timer may fire: prefetched values and attempts stay fresh, and batched tokens leave with the result.
_sent_values.FRESH_S = FOREVER_S
_stored_steps.FRESH_S = FOREVER_S
_outbox.DRAFT_INTERVAL_S = FOREVER_S


@tool
def increment(session: Transaction) -> None:
    session["count"] = session.get("count", 0) + 1


@durable
def double(number: int) -> int:
    return 2 * number


@step
async def echo(number: int) -> int:
    return number


@durable
async def durable_steps(count: int) -> list[int]:
    return [await echo(number) for number in range(count)]


@workflow
async def workflow_steps(count: int) -> list[int]:
    return [await echo(number) for number in range(count)]


@durable(serial=True)
def answer(session: Transaction, text: str) -> Iterator[str]:
    session.last("chat", 20)
    for token in text:
        # Without batching, each token would get its own frame.
        time.sleep(0.001)
        yield token
    session.extend("chat", [text, text])
