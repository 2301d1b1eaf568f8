"""A Celery application whose tasks survive the death of a worker. BENCH_REDIS is the URL of its Redis."""

from __future__ import annotations

import os
import time

from celery import Celery  # type: ignore[import-not-found]

app = Celery("jobs", broker=os.environ["BENCH_REDIS"], backend=os.environ["BENCH_REDIS"])
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    # The worker may fetch all open tasks, so that it never waits for more.
    worker_prefetch_multiplier=32,
    broker_connection_retry_on_startup=True,
)


def _quick(number: int) -> list[float]:
    """Return the number and the time."""
    return [number, time.perf_counter()]


quick = app.task(_quick, name="quick")
