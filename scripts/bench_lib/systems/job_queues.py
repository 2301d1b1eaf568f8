"""Systems that run jobs. Each has a job on its disks before it acknowledges it, and records its result."""

from __future__ import annotations

from pathlib import Path

from bench_lib.host.processes import Child
from bench_lib.systems import redis
from bench_lib.systems.celery import CELERY
from bench_lib.systems.environments import python_with
from bench_lib.systems.restate import Restate
from bench_lib.systems.stepper import SnakepitSteps, Stepper
from bench_lib.systems.talk import SCRIPTS, Driver

CELERY_WORKER = (
    # As many processes as Snakepit has workers.
    *("--concurrency", "3", "--pool", "prefork", "--loglevel", "warning"),
    # There are no other workers to exchange state with.
    *("--without-gossip", "--without-mingle", "--without-heartbeat"),
)


class SnakepitJobs(SnakepitSteps):
    """Three nodes with one worker each."""

    adapter, program = "job_tools", "snakepit_jobs"


class RestateJobs(Restate):
    """One-way calls of a service without state."""

    program = "restate_jobs"


class CeleryJobs(Stepper):
    """One Redis without replicas has the tasks and their results, and waits for its disk at each write."""

    name = "celery"

    def __init__(self) -> None:
        super().__init__()
        self.python = python_with(CELERY, redis.CLIENT)

    def start(self, folder: Path) -> None:
        """Start Redis on a free port, then the workers and the driver."""
        url = redis.start_server(folder, self.servers, is_durable=True)
        env = {"BENCH_REDIS": url, "PYTHONPATH": str(SCRIPTS)}
        command = [self.python, "-m", "celery", "-A", "bench_lib.programs.celery_job_app", "worker"]
        self.workers.append(Child([*command, *CELERY_WORKER], folder / "worker.log", env=env))
        self.driver = Driver(self.python, "celery_jobs", log=folder / "log", env=env)
        self.driver.wait_ready()
