"""A job that outlives its in-memory client leaves nothing behind that could fail a later test."""

from __future__ import annotations

import asyncio
import inspect
import threading

import pytest

from snakepit.worker._runtime._tool_loop import ToolLoop
from tests.support.waiting import WAIT_S


def test_work_that_arrives_as_the_loop_closes_is_started_or_closed() -> None:
    tools, released = ToolLoop(slots=1), threading.Event()

    async def spawn() -> asyncio.Task[threading.Thread]:
        return asyncio.create_task(child)

    async def find_thread() -> threading.Thread:
        return threading.current_thread()

    thread, child, late = tools.run(find_thread()), find_thread(), find_thread()
    tools.post(released.wait, WAIT_S)
    tools.submit(early := spawn())
    tools.close()
    with pytest.raises(RuntimeError, match="closed"):
        tools.run(late)
    released.set()
    thread.join(WAIT_S)
    assert not thread.is_alive()
    # Python warns when it collects a coroutine that has never started.
    assert [inspect.getcoroutinestate(it) for it in (early, child, late)] == [inspect.CORO_CLOSED] * 3
