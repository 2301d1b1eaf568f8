"""The runtime's context managers leave the exceptions of user code intact."""

from __future__ import annotations

import asyncio

import pytest

from snakepit import step, testing
from tests.worker.misbehaving_tools import Frozen


@pytest.mark.parametrize("kind", [Frozen, StopAsyncIteration])
def test_a_job_catches_what_its_steps_raise(kind: type[Exception]) -> None:
    @step
    def charge() -> None:
        raise kind(1)

    @step
    async def charge_async() -> None:
        raise kind(1)

    async def order() -> str:
        with pytest.raises(kind):
            charge()
        with pytest.raises(kind):
            await asyncio.gather(charge_async())
        return "declined"

    with testing.connect([order]) as client:
        assert client.submit("order").result() == "declined"
