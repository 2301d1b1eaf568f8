"""The main loop of the drivers whose calls read and write a session. It needs only the standard library.

A measurement has three requests, so that only the load counts as processor time: `prepare`, `load`, `check`.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import secrets
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

from bench_lib.programs.driver import Window

T = TypeVar("T")
# Sessions that are created or read at the same time.
BATCH = 8


class Service(Protocol):
    """The client of a system. Successive calls go to successive nodes."""

    async def create(self, session: str, variables: int, value_bytes: int, /) -> None:
        """Create a session with this number of variables, which includes `count` and `last`."""

    async def step(self, op: str, session: str, text: str) -> object:
        """Read `count` and `last`. Then add one to `count`, and store the text as `last`."""

    async def count(self, session: str) -> int:
        """Return the stored `count`."""


class Load:
    """One measurement, and what its callers were told."""

    def __init__(self, service: Service, sessions: list[str], before: list[int]) -> None:
        self.service, self.sessions, self.before = service, sessions, before
        self.acknowledged: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()

    async def run(self, clients: int, window: Window) -> dict[str, Any]:
        """Let each caller go through its sessions until the window is over."""
        errors: Counter[str] = Counter()
        size = len(window.value)

        async def call(sessions: Sequence[str]) -> None:
            for session in itertools.cycle(sessions):
                if window.over():
                    return
                # Each text is new, so that no system can skip or compress it.
                text, started = secrets.token_urlsafe(size)[:size], time.perf_counter()
                try:
                    await self.service.step(window.op, session, text)
                except Exception as error:
                    errors[type(error).__name__] += 1
                    self.failed[session] += 1
                else:
                    window.done(started)
                    self.acknowledged[session] += 1

        await asyncio.gather(*map(call, shares(self.sessions, clients)))
        return window.row(clients) | {"errors": errors, "calls": self.acknowledged.total()}

    async def check(self) -> dict[str, int]:
        """Compare the stored counts with the answers."""
        after = await for_all(self.service.count, self.sessions)
        gains = {name: new - old for name, old, new in zip(self.sessions, self.before, after, strict=True)}
        return differences(gains, self.acknowledged, self.failed)


def shares(sessions: Sequence[str], clients: int) -> list[Sequence[str]]:
    """Return the sessions of each caller. Callers share a session only if there are too few."""
    return [sessions[number % len(sessions) :: clients] for number in range(clients)]


def differences(gains: Mapping[str, int], acknowledged: Counter[str], failed: Counter[str]) -> dict[str, int]:
    """Count the updates that were lost, and those that no call explains. A failed call may have counted.

    Each session is compared by itself, so that a surplus in one cannot hide a loss in another.
    """
    return {
        "lost": sum(max(0, acknowledged[name] - gain) for name, gain in gains.items()),
        "surplus": sum(max(0, gain - acknowledged[name] - failed[name]) for name, gain in gains.items()),
    }


async def serve(service: Service, out: Callable[[object], None]) -> None:
    """Answer requests until standard input ends."""
    # Measurements with the same number of sessions use the same ones, because large ones take long to fill.
    created: dict[int, list[str]] = {}
    load = Load(service, [], [])
    out({"ready": True})
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        action = request.get("do", "load")
        if action == "prepare":
            if request["sessions"] not in created:
                created[request["sessions"]] = await _create(service, request)
            sessions = created[request["sessions"]]
            load = Load(service, sessions, await for_all(service.count, sessions))
            out({})
        elif action == "load":
            window = Window(request["op"], request["value_bytes"], request["warmup"], request["duration"])
            out(await load.run(request["clients"], window))
        else:
            out(await load.check())


async def _create(service: Service, request: Mapping[str, Any]) -> list[str]:
    async def create(session: str) -> None:
        await service.create(session, request["variables"], request["value_bytes"])
        await service.step(request["op"], session, "first")

    sessions = [f"bench-{secrets.token_hex(8)}" for _ in range(request["sessions"])]
    await for_all(create, sessions)
    return sessions


async def for_all(function: Callable[[str], Awaitable[T]], sessions: list[str]) -> list[T]:
    """Return the result of a function for each session."""
    results: list[T] = []
    for first in range(0, len(sessions), BATCH):
        results += await asyncio.gather(*map(function, sessions[first : first + BATCH]))
    return results
