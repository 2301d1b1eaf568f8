"""Calls of an empty Celery task: ``BENCH_REDIS=redis://… python -m bench_lib.programs.celery_calls``.

Workers and Redis must already run. A single caller waits for each call with `get`. Several callers share one
thread: it starts a new call whenever a result arrives.
"""

from __future__ import annotations

import time
from typing import Any

from bench_lib.programs import driver
from bench_lib.programs.celery_app import app, noop

START_S = 60
RESULT_S = 30


def main() -> None:
    """Wait for a worker, then measure."""
    out = driver.responses()
    noop.delay().get(timeout=START_S)
    driver.serve(_run, out)


def _run(clients: int, window: driver.Window) -> None:
    if clients == 1:
        while not window.over():
            started = time.perf_counter()
            noop.delay().get(timeout=RESULT_S)
            window.done(started)
        return
    # Keeps pending results alive, because Celery's promises have only weak references to them.
    running: dict[str, Any] = {}

    def call() -> None:
        started = time.perf_counter()
        result = noop.delay()
        running[result.id] = result
        result.then(lambda result: finished(result, started))

    def finished(result: Any, started: float) -> None:
        result.get(timeout=0)
        running.pop(result.id)
        window.done(started)

    while True:
        while len(running) < clients and not window.over():
            call()
        if not running:
            return
        app.backend.result_consumer.drain_events(timeout=1)


if __name__ == "__main__":
    main()
