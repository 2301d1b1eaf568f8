"""Celery with two worker processes and its own Redis for tasks and results."""

from __future__ import annotations

from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems import redis
from bench_lib.systems.environments import python_with
from bench_lib.systems.talk import SCRIPTS, Driven, Driver

CELERY = "celery[redis]==5.7.0"
WORKERS = (
    *("--concurrency", "2", "--pool", "prefork", "--loglevel", "warning"),
    # There are no other workers to exchange state with.
    *("--without-gossip", "--without-mingle"),
)


class Celery(Driven):
    """Celery with prefetch multiplier 1. Redis stores results in memory only."""

    name = "celery"

    def __init__(self) -> None:
        self.python = python_with(CELERY, redis.CLIENT)
        self.children: list[Child] = []

    def start(self, folder: Path) -> None:
        """Start Redis on a free port, then the workers and the driver."""
        self.children, self.driver = [], None
        url = redis.start_server(folder, self.children, is_durable=False)
        env = {"BENCH_REDIS": url, "PYTHONPATH": str(SCRIPTS)}
        command = [self.python, "-m", "celery", "-A", "bench_lib.programs.celery_app", "worker", *WORKERS]
        self.children.append(Child(command, folder / "worker.log", env=env))
        self.driver = Driver(self.python, "celery_calls", log=folder / "log", env=env)
        self.children.append(self.driver.child)
        self.driver.wait_ready()

    def stop(self) -> None:
        """Stop the driver first and Redis last."""
        while self.children:
            self.children.pop().stop()

    def pids(self) -> list[int]:
        """Return the ids of Redis, the worker and the driver."""
        return [child.pid for child in self.children]
