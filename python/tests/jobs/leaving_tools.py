"""Durable generators that never end by themselves."""

import asyncio

from snakepit import durable


async def _count():
    for number in range(1_000_000):
        yield number
        await asyncio.sleep(0.01)


@durable
async def endless():
    async for number in _count():
        yield number


@durable(running_max=10)
async def limited():
    async for number in _count():
        yield number
