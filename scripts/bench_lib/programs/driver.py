"""The main loop of all drivers: report readiness, then run one measurement for each line of standard input.

A line is ``{"op": "set", "value_bytes": 256, "clients": 64, "warmup": 2, "duration": 10}``, in seconds. The
response is a line of JSON with the keys of ``snakepit bench -o json``. This module needs only the standard
library, because the environments of the drivers have different packages.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import sys
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any


class Window:
    """The time and the results of one measurement. Calls that end during the warm-up are not counted."""

    def __init__(self, op: str, value_bytes: int, warmup_s: float, duration_s: float) -> None:
        self.op = op
        self.value = secrets.token_urlsafe(value_bytes)[:value_bytes]
        self.warmup_s = warmup_s
        self.duration_s = duration_s
        self.count = 0
        self.latencies_s: list[float] = []
        self.begin = time.perf_counter() + self.warmup_s
        self.end = self.begin + self.duration_s

    def over(self) -> bool:
        """Return whether the measurement has ended, so that no further call may start."""
        return time.perf_counter() >= self.end

    def done(self, started: float) -> None:
        """Record a finished call. A call that ends after the measurement affects only the latencies."""
        now = time.perf_counter()
        # A call that has waited since the warm-up counts too.
        if now >= self.begin:
            self.latencies_s.append(now - started)
        if self.begin <= now < self.end:
            self.count += 1

    def row(self, clients: int) -> dict[str, Any]:
        """Return count, rate and latencies."""
        latencies_s = sorted(self.latencies_s)
        return {
            "op": self.op,
            "clients": clients,
            "elapsed_s": self.duration_s,
            "operations": self.count,
            "operations_per_s": self.count / self.duration_s,
            "errors": {},
            "latency_us": {f"p{q}": quantile_us(latencies_s, q / 100) for q in (50, 90, 99)},
        }


class SteadyWindow(Window):
    """A window for calls that take a large part of it, and tend to end in waves.

    Counting the calls that end in it would be off by up to a wave. So each call counts with the share of its
    time that is inside, and the load continues until all those calls have ended.

    The warm-up lasts until each caller has finished a call. First calls meet a shorter queue than later
    ones, so their shares would overstate the rate.
    """

    def __init__(self, window: Window) -> None:
        super().__init__(window.op, len(window.value), window.warmup_s, window.duration_s)
        self.shares = 0.0
        # The callers whose current call began before the end.
        self.unfinished: set[object] = set()
        self.seen: set[object] = set()
        self.in_first_call: set[object] = set()

    def over(self) -> bool:
        """Return whether the calling task may stop. Each caller must be a task, and ask before each call."""
        caller = asyncio.current_task()
        if self.in_first_call:
            self.begin = max(self.begin, time.perf_counter())
            self.end = self.begin + self.duration_s
        if caller in self.seen:
            self.in_first_call.discard(caller)
        else:
            self.seen.add(caller)
            self.in_first_call.add(caller)
        if super().over():
            self.unfinished.discard(caller)
        else:
            self.unfinished.add(caller)
        return not self.unfinished

    def done(self, started: float) -> None:
        """Record a finished call, unless it only kept up the load."""
        now = time.perf_counter()
        if not self.in_first_call and (inside_s := min(now, self.end) - max(started, self.begin)) > 0:
            self.shares += inside_s / (now - started)
            super().done(started)

    def row(self, clients: int) -> dict[str, Any]:
        """Return count, rate and latencies."""
        return super().row(clients) | {"operations_per_s": self.shares / self.duration_s}


async def serve_async(
    measure: Callable[[int, Window], Awaitable[dict[str, Any]]],
    out: Callable[[object], None],
    **actions: Callable[[Mapping[str, Any]], Awaitable[object]],
) -> None:
    """Measure until standard input ends. A request with the key `do` runs that one of `actions`, if any."""
    out({"ready": True})
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        if "do" in request:
            out(await actions[request["do"]](request) if request["do"] in actions else {})
        else:
            window = Window(request["op"], request["value_bytes"], request["warmup"], request["duration"])
            out(await measure(request["clients"], window))


def responses() -> Callable[[object], None]:
    """Return a function that writes responses to standard output.

    All other output of the process goes to standard error from now on.
    """
    output = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    return lambda response: print(json.dumps(response), file=output, flush=True)


def quantile_us(latencies_s: list[float], quantile: float) -> float:
    """Return a quantile of sorted latencies, or 0 if there are none."""
    if not latencies_s:
        return 0.0
    index = min(int(len(latencies_s) * quantile), len(latencies_s) - 1)
    return round(latencies_s[index] * 1e6, 1)
