"""Which cancellations reach an async step, and which wait for it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from snakepit import step
from tests.support.waiting import WAIT_S
from tests.tools.test_steps import result_of


class Booking:
    """A slow step, and a step that fails while it runs."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.started = asyncio.Event()
        self.may_end = asyncio.Event()
        self.book = step(self._book, name="book")
        self.fail = step(self._fail, name="fail")

    async def _book(self) -> None:
        self.started.set()
        try:
            await asyncio.wait_for(self.may_end.wait(), WAIT_S)
        except asyncio.CancelledError:
            self.events.append("cancelled")
            raise
        self.events.append("booked")

    async def _fail(self) -> None:
        await self.started.wait()
        raise ConnectionError

    async def beside_failure(self, work: Awaitable[Any], then: Callable[[], object]) -> None:
        """Run `work` in a group that fails, and call `then` once the cancellation has spread."""

        async def proceed() -> None:
            await work
            self.events.append("went on")

        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(proceed())
                failing = group.create_task(self.fail())
                failing.add_done_callback(lambda _: failing.get_loop().call_later(0.01, then))


async def in_group(work: Any) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(work)


@pytest.mark.parametrize(
    "wrap",
    [lambda it: it, in_group, asyncio.gather, asyncio.create_task, lambda it: asyncio.wait_for(it, WAIT_S)],
)
def test_a_step_survives_a_failing_sibling_but_its_task_does_not(wrap: Any) -> None:
    async def run() -> list[str]:
        it = Booking()
        await it.beside_failure(wrap(it.book()), it.may_end.set)
        return it.events

    assert result_of(run) == ["booked"]


@pytest.mark.parametrize("how", ["task", "group's owner", "timeout"])
def test_a_surviving_step_can_still_be_cancelled(how: str) -> None:
    async def run() -> list[str]:
        it = Booking()
        task = asyncio.create_task(it.book())
        await it.started.wait()
        if how == "timeout":
            await it.beside_failure(asyncio.wait_for(task, 0.05), lambda: None)
        else:
            owner = asyncio.create_task(
                it.beside_failure(task, lambda: task.cancel() if how == "task" else owner.cancel())
            )
            await asyncio.wait([owner])
        return it.events

    assert result_of(run) == ["cancelled"]


def test_the_program_cancels_a_step_after_another_has_failed() -> None:
    async def run() -> list[str]:
        it = Booking()
        task = asyncio.create_task(it.book())
        try:
            await it.fail()
        except ConnectionError:
            task.cancel()
        await asyncio.wait([task])
        return it.events

    assert result_of(run) == ["cancelled"]


def test_the_program_ends_a_group_with_its_own_exception() -> None:
    async def run() -> list[str]:
        it = Booking()
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(it.book())
                await it.started.wait()
                raise StopAsyncIteration
        return it.events

    assert result_of(run) == ["cancelled"]


def test_the_program_ends_a_group_while_it_handles_an_earlier_failure() -> None:
    async def run() -> list[str]:
        first, fallback = Booking(), Booking()
        first.started.set()
        try:
            await first.fail()
        except ConnectionError:
            with contextlib.suppress(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    group.create_task(fallback.book())
                    await fallback.started.wait()
                    raise StopAsyncIteration from None
        return fallback.events

    assert result_of(run) == ["cancelled"]


def test_a_group_inside_a_step_interrupts_it() -> None:
    async def run() -> list[str]:
        it = Booking()

        @step
        async def outer() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(it.fail())
                await it.book.__wrapped__()

        with contextlib.suppress(ExceptionGroup):
            await outer()
        return it.events

    assert result_of(run) == ["cancelled"]


def test_a_step_runs_in_the_task_of_its_caller() -> None:
    @step
    async def task_id() -> int:
        return id(asyncio.current_task())

    async def compare() -> bool:
        return await task_id() == id(asyncio.current_task())

    async def run() -> bool:
        return await asyncio.create_task(compare())

    assert result_of(run)
