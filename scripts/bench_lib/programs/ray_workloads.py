"""The driver for two Ray actors: ``python -m bench_lib.programs.ray_workloads steps|wait|get FOLDER``.

Ray runs as child processes and ends with this one. `steps` keeps sessions in the actors, and the others call
an empty method. A single caller waits with `ray.get`. With several callers, `wait` uses `ray.wait` to find a
finished call, and `get` uses `ray.get` for the oldest.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import ray  # type: ignore[import-not-found]

from bench_lib.programs import driver, steps

ACTORS = 2
Running = dict[Any, tuple[float, Any]]


class Empty:
    """An actor that does nothing."""

    def noop(self) -> None:
        """Do nothing."""


class Sessions:
    """An actor. It runs one call at a time."""

    def __init__(self) -> None:
        self.sessions: dict[str, dict[str, Any]] = {}

    def step(self, name: str, text: str) -> int:
        """Read two variables, and write both."""
        session = self.sessions.setdefault(name, {})
        count: int = session.get("count", 0) + 1
        session.get("last")
        session["count"], session["last"] = count, text
        return count

    def count(self, name: str) -> int:
        """Return the count."""
        return int(self.sessions[name]["count"])


class Actors:
    """The actors get new sessions in turn."""

    def __init__(self) -> None:
        self.actors = [ray.remote(Sessions).remote() for _ in range(ACTORS)]
        self.owners: dict[str, Any] = {}

    async def create(self, session: str, _variables: int, _value_bytes: int, /) -> None:
        """Choose the actor of a session."""
        self.owners[session] = self.actors[len(self.owners) % ACTORS]

    async def step(self, _op: str, session: str, text: str, /) -> object:
        """Call the actor."""
        return await self.owners[session].step.remote(session, text)

    async def count(self, session: str) -> int:
        """Read the count."""
        return int(await self.owners[session].count.remote(session))


def _next_ready(running: Running) -> Any:
    return ray.wait(list(running), num_returns=1)[0][0]


def _oldest(running: Running) -> Any:
    return next(iter(running))


def _run(actors: list[Any], choose: Callable[[Running], Any], clients: int, window: driver.Window) -> None:
    next_actor = itertools.cycle(actors)
    if clients == 1:
        while not window.over():
            started = time.perf_counter()
            ray.get(next(next_actor).noop.remote())
            window.done(started)
        return
    running: Running = {}

    def call(actor: Any) -> None:
        started = time.perf_counter()
        running[actor.noop.remote()] = (started, actor)

    for _ in range(clients):
        call(next(next_actor))
    while running:
        ref = choose(running)
        ray.get(ref)
        started, actor = running.pop(ref)
        window.done(started)
        if not window.over():
            call(actor)


def main(workload: str, folder: str) -> None:
    """Start Ray and measure."""
    out = driver.responses()
    ray.init(num_cpus=ACTORS, include_dashboard=False, log_to_driver=False, _temp_dir=folder)
    try:
        if workload == "steps":
            service = Actors()
            asyncio.run(steps.Runner(lambda _: service).serve(out))
        else:
            actors = [ray.remote(Empty).remote() for _ in range(ACTORS)]
            ray.get([actor.noop.remote() for actor in actors])
            driver.serve(partial(_run, actors, _next_ready if workload == "wait" else _oldest), out)
    finally:
        ray.shutdown()


if __name__ == "__main__":
    main(*sys.argv[1:])
