"""Tools for the tests of keywords and of durable streams."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

from snakepit import Session, connect, current_job, durable, step, tool, workflow


@tool
def probe(timeout_s: float = 7, pool: str = "", metadata: dict[str, Any] | None = None) -> list[Any]:
    return [timeout_s, pool, metadata]


@durable
def durable_probe(timeout_s: float = 7, retries: int = -1) -> Iterator[Any]:
    yield [timeout_s, retries]


@tool
def identified(idempotency_key: str = "", request_id: str = "", job_name: str = "") -> list[str]:
    return [idempotency_key, request_id, job_name]


@tool
def anything(**arguments: Any) -> dict[str, Any]:
    return arguments


@durable(retries=1, retry_delay_s=0)
def flaky() -> Iterator[Any]:
    if current_job().attempt == 1:
        raise ConnectionError
    yield current_job().attempt
    yield b"\xff"


@durable(retries=1, retry_delay_s=0)
def broken() -> Iterator[int]:
    yield current_job().attempt
    raise ConnectionError("no luck")


@durable
def endless() -> Iterator[int]:
    while True:
        yield 1
        time.sleep(0.05)


@durable
def mapped() -> Iterator[str]:
    return map(str, range(3))


@durable
async def mapped_later() -> AsyncIterator[str]:
    async def numbers() -> AsyncIterator[int]:
        for number in range(3):
            yield number

    return (str(number) async for number in numbers())


@durable(supports_streaming=True)
def single() -> int:
    return 1


@workflow
def parent(session: Session) -> Any:
    return session.submit("durable_probe", retries=2).result()


def use_own_client() -> list[Any]:
    with connect() as client:
        named = [client.submit("durable_probe", job_name="named", retries=2).id for _ in range(2)]
        stream = client.stream("durable_probe", timeout_s=50)
        return [client.call("probe", timeout_s=50).value, list(stream), stream.job_id, named[-1]]


@durable
def client_in_job() -> list[Any]:
    return use_own_client()


@workflow
def client_in_step() -> list[Any]:
    return step(use_own_client)()


@workflow
def caller() -> Any:
    return connect().call("probe", timeout_s=50).value
