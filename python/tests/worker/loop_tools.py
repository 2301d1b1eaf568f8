"""An adapter that chooses the class of its event loop, as one does for uvloop."""

from __future__ import annotations

import asyncio

from snakepit import tool


class ChosenLoop(asyncio.SelectorEventLoop):
    pass


class Policy(asyncio.DefaultEventLoopPolicy):
    def new_event_loop(self) -> asyncio.AbstractEventLoop:
        return ChosenLoop()


asyncio.set_event_loop_policy(Policy())


@tool
async def loop_class() -> str:
    return type(asyncio.get_running_loop()).__name__
