"""The driver for two Ray actors: ``python -m bench_lib.programs.ray_workloads FOLDER``.

Ray runs as child processes and ends with this one.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

import ray  # type: ignore[import-not-found]

from bench_lib.programs import driver, steps

ACTORS = 2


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

    async def create(self, session: str) -> None:
        """Choose the actor of a session."""
        self.owners[session] = self.actors[len(self.owners) % ACTORS]

    async def step(self, _op: str, session: str, text: str, /) -> object:
        """Call the actor."""
        return await self.owners[session].step.remote(session, text)

    async def count(self, session: str) -> int:
        """Read the count."""
        return int(await self.owners[session].count.remote(session))


def main(folder: str) -> None:
    """Start Ray and measure."""
    out = driver.responses()
    ray.init(num_cpus=ACTORS, include_dashboard=False, log_to_driver=False, _temp_dir=folder)
    try:
        service = Actors()
        asyncio.run(steps.Runner(lambda _: service).serve(out))
    finally:
        ray.shutdown()


if __name__ == "__main__":
    main(*sys.argv[1:])
