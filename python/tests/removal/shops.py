"""A cluster with a token, a deployed project, an open job and a connected client."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deploy.projects import Deployer, version
from tests.support.machines import Machine

# It stays connected until it gets a line, and then uses everything that it had before.
_APPLICATION = """
import snakepit

with snakepit.connect(timeout_s=60) as client:
    app = client.create_session("app")
    app["x"] = "before"
    job = app.submit("plain", job_name="open", delay_s=86400, name="late")
    with app.watch("x") as updates:
        assert next(updates).value == "before"
        print("connected", flush=True)
        input()
        assert app.submit("plain", name="x").result(60) == "deployed"
        assert next(updates).value == "deployed"
    assert job.status().state == "waiting", job.status()
"""


def prepare_project(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A project that machines can deploy without a network, if they are added afterwards."""
    deployer = Deployer(folder)
    for name, value in deployer.node_environment.items():
        monkeypatch.setenv(name, value)
    return deployer.write(version("deployed"))


def add_user(admin: Machine) -> dict[str, str]:
    """The environment of an application with a token."""
    [string] = re.findall(r"snakepit://\S+", admin.run("snakepit user add web"))
    return {"SNAKEPIT_ENDPOINTS": string}


@contextlib.contextmanager
def connected_application(machine: Machine, environment: dict[str, str]) -> Iterator[None]:
    """Check that the application's token, watch, job and tools outlast the block."""
    application = machine.start(f"python -c {shlex.quote(_APPLICATION)}", environment)
    assert application.stdout is not None
    line = application.stdout.readline()
    assert line == "connected\n", line + application.stdout.read()
    yield
    output, _ = application.communicate("\n", timeout=120)
    assert application.returncode == 0, output
