"""Reads and sets through redis-py: ``python -m bench_lib.programs.redis_calls URL``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

import redis  # type: ignore[import-not-found]
import redis.asyncio  # type: ignore[import-not-found]

from bench_lib.programs import driver


def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    driver.serve(partial(_run, sys.argv[1]), out)


def _run(url: str, clients: int, window: driver.Window) -> None:
    with redis.Redis.from_url(url, decode_responses=True) as client:
        client.mset({f"v{number}": window.value for number in range(clients)})
        if clients == 1:
            window.repeat(_operation(client, 0, window))
            return
    asyncio.run(_many(url, clients, window))


async def _many(url: str, clients: int, window: driver.Window) -> None:
    async with redis.asyncio.Redis.from_url(url, decode_responses=True, max_connections=clients) as client:
        await window.repeat_in_tasks([_operation(client, number, window) for number in range(clients)])


def _operation(client: Any, number: int, window: driver.Window) -> Callable[[], Any]:
    name = f"v{number}"
    return partial(client.set, name, window.value) if window.op == "set" else partial(client.get, name)


if __name__ == "__main__":
    main()
