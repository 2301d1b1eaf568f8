"""Calls of two Ray actors with an empty method: ``python -m bench_lib.programs.ray_calls FOLDER wait|get``.

Ray runs as child processes and ends with this one. A single caller waits for each call with `ray.get`. With
several callers, ``wait`` uses `ray.wait` to find a finished call, and ``get`` uses `ray.get` for the oldest.
"""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import ray  # type: ignore[import-not-found]

from bench_lib.programs import driver

ACTORS = 2


class Empty:
    """An actor that does nothing."""

    def noop(self) -> None:
        """Do nothing."""


def main() -> None:
    """Start Ray and measure."""
    out = driver.responses()
    ray.init(num_cpus=ACTORS, include_dashboard=False, log_to_driver=False, _temp_dir=sys.argv[1])
    try:
        actors = [ray.remote(Empty).remote() for _ in range(ACTORS)]
        ray.get([actor.noop.remote() for actor in actors])
        choose = _next_ready if sys.argv[2] == "wait" else _oldest
        driver.serve(partial(_run, actors, choose), out)
    finally:
        ray.shutdown()


Running = dict[Any, tuple[float, Any]]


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


if __name__ == "__main__":
    main()
