"""Celery, with its own Redis for tasks and results."""

from __future__ import annotations

from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems import redis
from bench_lib.systems.environments import python_with
from bench_lib.systems.stepper import Stepper
from bench_lib.systems.talk import SCRIPTS, Driven

CELERY = "celery[redis]==5.7.0"
# There are no other workers to exchange state with.
OPTIONS = ("--pool", "prefork", "--loglevel", "warning", "--without-gossip", "--without-mingle")


class Celery(Driven):
    """Two worker processes with prefetch multiplier 1. Redis keeps results in memory only."""

    name = "celery"
    # The modules in `bench_lib.programs` with the application and the driver.
    application, program = "celery_app", "celery_calls"
    options: tuple[str, ...] = ("--concurrency", "2")
    is_durable = False

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(CELERY, redis.CLIENT)

    def start(self, folder: Path) -> None:
        """Start Redis on a free port, then the workers and the driver."""
        url = redis.start_server(folder, self.servers, is_durable=self.is_durable)
        env = {"BENCH_REDIS": url, "PYTHONPATH": str(SCRIPTS)}
        command = [self.python, "-m", "celery", "-A", f"bench_lib.programs.{self.application}", "worker"]
        self.workers.append(Child([*command, *self.options, *OPTIONS], folder / "worker.log", env=env))
        self.start_driver(folder, self.program, env=env)


class CeleryJobs(Celery, Stepper):
    """As many processes as Snakepit has workers. Redis has no replicas, and fsyncs every write."""

    application, program = "celery_job_app", "celery_jobs"
    options = ("--concurrency", "3", "--without-heartbeat")
    is_durable = True
