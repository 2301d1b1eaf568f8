"""Celery, with its own Redis for tasks and results."""

from __future__ import annotations

from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems import redis
from bench_lib.systems.environments import python_with
from bench_lib.systems.stepper import Stepper
from bench_lib.systems.talk import SCRIPTS

CELERY = "celery[redis]==5.7.0"
# There are no other workers to exchange state with.
OPTIONS = ("--pool", "prefork", "--loglevel", "warning", "--without-gossip", "--without-mingle")


class Celery(Stepper):
    """As many processes as Snakepit has workers. Redis has no replicas, and fsyncs every write."""

    name = "celery"

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(CELERY, redis.CLIENT)

    def start(self, folder: Path) -> None:
        """Start Redis on a free port, then the workers and the driver."""
        url = redis.start_server(folder, self.servers)
        env = {"BENCH_REDIS": url, "PYTHONPATH": str(SCRIPTS)}
        command = [self.python, "-m", "celery", "-A", "bench_lib.programs.celery_job_app", "worker"]
        command += ["--concurrency", "3", "--without-heartbeat"]
        self.workers.append(Child([*command, *OPTIONS], folder / "worker.log", env=env))
        self.start_driver(folder, "celery_jobs", env=env)
