"""A step that has finished in time doesn't lose against its asyncio timeout, however late the engine is."""

import asyncio

import pytest

from snakepit.worker._workflows._branches import Guess
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._loop import ReplayLoop
from snakepit.worker._workflows._model import Outcome
from tests.workflows.world import World


class SlowWorld(World):
    """Each step succeeds at once, but the engine looks again only after a minute."""

    def launch(self, step):
        self.tries[step] = Outcome("ok")

    def collect(self, _timeout_ms):
        if not self.clock_ms // 60_000:
            self.clock_ms += 60_000
            return []
        ended, self.tries = self.tries, {}
        return list(ended.items())


@pytest.mark.parametrize("count", [1, 20])
def test_finished_steps_come_before_expired_timers(count):
    world = SlowWorld(seed=1, crashes=set())
    engine = Engine(world.history(), world, world, Guess())

    async def limited(number):
        async with asyncio.timeout(30):
            return (await engine.call_async(world.operation(["step", number, 0], False))).status

    async def run():
        return await asyncio.gather(*map(limited, range(count)))

    assert engine.run(lambda: ReplayLoop(engine, None).run(run())).value == ["ok"] * count
