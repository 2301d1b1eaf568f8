"""Steps that end while the engine polls: they keep their results, and don't hide a stop."""

import asyncio

import pytest

from snakepit.worker._workflows._branches import Guess
from snakepit.worker._workflows._engine import Engine
from snakepit.worker._workflows._loop import ReplayLoop
from snakepit.worker._workflows._model import Outcome, Retry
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


class StoppedWorld(World):
    """The job is stopped during its step, which asks for a long pause just as a poll finds that stop."""

    has_found_stop = False

    def act(self):
        pass

    def launch(self, step):
        self.stop = self.emit("stop_request")
        self.tries[step] = Outcome("raised", retry=Retry(3_600_000, is_polling=True))

    def poll(self, waits, cursors):
        self.has_found_stop = self.stop is not None
        return super().poll(waits, cursors)

    def collect(self, timeout_ms):
        if not self.has_found_stop:
            self.clock_ms += timeout_ms
            return []
        ended, self.tries = self.tries, {}
        return list(ended.items())


def test_a_stop_ends_a_pause_that_began_during_its_poll():
    world = StoppedWorld(seed=1, crashes=set())
    engine = Engine(world.history(), world, world, Guess())

    async def run():
        calls = ["signal", "a"], ["step", 0, 0]
        await asyncio.gather(*(engine.call_async(world.operation(call, False)) for call in calls))

    verdict = engine.run(lambda: ReplayLoop(engine, None).run(run()))
    assert "stop" in [entry.phase for entry in world.entries], verdict
