"""A retry never runs on code that doesn't declare its tool safe to repeat."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from snakepit.errors import Refused
from tests.deploy.open_jobs import effects, project
from tests.deploy.projects import Deployer, fails
from tests.deploy.test_deploy import running
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

ONCE = """
@durable
def charge(order: str) -> None:
    effect(f"{order}:unkeyed")
"""
RETRIED = """
@durable(retries=1000, retry_delay_s=0.5)
def charge(order: str) -> None:
    if not (FOLDER / "bank").exists():
        error = ConnectionError()
        error.retry_after_s = 0.5
        raise error
    effect(f"{order}:keyed")
"""


def test_a_retry_waits_after_a_rollback(tmp_path: Path) -> None:
    deployer = Deployer(tmp_path)
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(project(ONCE))
        deployer.deploy(project(RETRIED))
        jobs = [client.submit("charge", order=order) for order in "ab"]
        wait_until(lambda: all(job.status().attempt > 1 for job in jobs))
        client.pause_jobs()
        wait_until(lambda: not list(client.jobs(state="running")))
        assert "2 jobs of charge would never run" in fails(deployer.begin(project(ONCE)))
        assert effects(deployer.ask("release", "rollback")) == {"charge": ("wait", 2)}
        client.resume_jobs()

        client.submit("charge", order="new").result(WAIT_S)
        wait_until(lambda: all("safe to repeat" in job.status().reason for job in jobs))
        command = [os.environ["SNAKEPIT_BIN"], "doctor", "-o", "json", "--endpoints", *deployer.endpoints]
        environment = os.environ | deployer.node_environment
        doctor = subprocess.run(command, env=environment, capture_output=True, check=False)
        [found] = [it["found"] for it in json.loads(doctor.stdout) if it["name"] == "jobs"]
        assert "tool charge has 2 jobs that cannot be retried" in found
        jobs[1].cancel()
        with pytest.raises(Refused, match="isn't declared safe to repeat"):
            jobs[1].retry()

        (tmp_path / "holds/bank").touch()
        deployer.deploy(project(RETRIED))
        jobs[0].result(WAIT_S)
        assert (tmp_path / "holds/effects").read_text().split() == ["new:unkeyed", "a:keyed"]
