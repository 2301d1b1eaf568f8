"""The main loop of the drivers whose calls read and write a session. It needs only the standard library.

A measurement has three requests, so that only the load counts as CPU time: `prepare`, `load`, `check`.
"""

from __future__ import annotations

import asyncio
import itertools
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

from bench_lib.programs.driver import Window, serve_async

T = TypeVar("T")
# Sessions that are created or read at the same time.
BATCH = 8


class Service(Protocol):
    """The client of a system. Successive calls go to successive nodes."""

    async def create(self, session: str) -> None:
        """Create a session."""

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


class Runner:
    """Prepares, runs and checks the measurements of a service."""

    load: Load

    def __init__(self, service_for: Callable[[str], Service]) -> None:
        """`service_for` returns the client for an operation."""
        self.service_for = service_for
        # Measurements reuse sessions of the same number and history, because large ones take long to fill.
        self.created: dict[tuple[int, int], list[str]] = {}

    def history(self, _op: str, /) -> int:
        """Return the number of messages that the sessions of an operation start with."""
        return 0

    async def fill(self, sessions: list[str], request: Mapping[str, Any]) -> None:
        """Create new sessions."""
        service = self.service_for(request["op"])

        async def create(session: str) -> None:
            await service.create(session)
            await service.step(request["op"], session, "first")

        await for_all(create, sessions)

    async def prepare(self, request: Mapping[str, Any]) -> object:
        """Create the sessions if they are missing, and note their counts."""
        key = (request["sessions"], self.history(request["op"]))
        if key not in self.created:
            self.created[key] = [f"bench-{secrets.token_hex(8)}" for _ in range(request["sessions"])]
            await self.fill(self.created[key], request)
        service, sessions = self.service_for(request["op"]), self.created[key]
        self.load = Load(service, sessions, await for_all(service.count, sessions))
        return {}

    async def measure(self, clients: int, window: Window) -> dict[str, Any]:
        """Run the prepared load."""
        return await self.load.run(clients, window)

    async def check(self, _request: object) -> object:
        """Compare the stored counts with the responses."""
        return await self.load.check() if self.load.sessions else {}

    async def serve(self, out: Callable[[object], None]) -> None:
        """Answer requests until standard input ends."""
        await serve_async(self.measure, out, prepare=self.prepare, check=self.check)


async def for_all(function: Callable[[str], Awaitable[T]], sessions: list[str]) -> list[T]:
    """Return the result of a function for each session."""
    results: list[T] = []
    for first in range(0, len(sessions), BATCH):
        results += await asyncio.gather(*map(function, sessions[first : first + BATCH]))
    return results
