"""Runs a project from its directory, as a pool of a local cluster."""

from __future__ import annotations

import os
import sys
import time
import zlib
from collections.abc import Iterator
from typing import Any

from snakepit._client._client import Client, connect
from snakepit._local._launch import Launch, Settings, import_paths
from snakepit._local._project import Project
from snakepit._transport import _wording
from snakepit.errors import Unavailable


def start_pool(project: Project, adapter: str, settings: Settings, launch: Launch) -> None:
    """Create the pool, and wait for its workers on every node. Raises Unavailable if they don't start."""
    definition = _definition(project, settings)
    if adapter:
        definition["adapter"] = adapter
    deadline = time.monotonic() + settings.start_timeout_s
    with connect(launch.endpoints) as client:
        # A directory that is used again still has the pool, whose workers may have outdated settings.
        if client.remove_pool(project.name):
            for _ in _poll(deadline, launch):
                if all(worker.pool != project.name for worker in client.workers()):
                    break
        client.put_pool(project.name, definition, allow_secrets=True, force=True)
    for endpoint in launch.endpoints:
        with connect(endpoint) as client:
            for _ in _poll(deadline, launch):
                if _is_ready(client, project.name, settings.workers):
                    break


def _definition(project: Project, settings: Settings) -> dict[str, Any]:
    """The project's settings, with those that describe production machines replaced."""
    definition = dict(project.settings)
    for name in ("placement", "venv", "env_file"):
        definition.pop(name, None)
    definition["size"] = settings.workers
    definition["python"] = settings.python or sys.executable
    definition["cwd"] = str(project.dir / definition.get("cwd", ""))
    if (project.dir / ".env").is_file():
        definition["env_file"] = str(project.dir / ".env")
    if definition.get("schedules"):
        # As under `snakepit dev`, nodes then validate and list the schedules, but never fire them.
        definition["labels"] = {**definition.get("labels", {}), "snakepit.dev": "true"}
    env = definition["env"] = dict(definition.get("env", {}))
    # As in a deployed pool, sets have the same order in all workers, also after a restart.
    env["_SNAKEPIT_HASH_SEED"] = str(zlib.crc32(bytes(project.dir)))
    if project.has_src_layout:
        given = env.get("PYTHONPATH") or settings.environment.get("PYTHONPATH")
        env["PYTHONPATH"] = os.pathsep.join([str(project.src), *([given] if given else import_paths())])
    else:
        env["SNAKEPIT_WORKER_SRC"] = str(project.src)
    return definition


def _is_ready(client: Client, name: str, workers: int) -> bool:
    pool = next((pool for pool in client.pools() if pool.name == name), None)
    if pool is not None and pool.problem and pool.backing_off:
        reason, hint = _wording.split_hint(pool.problem)
        raise Unavailable(f"the workers failed to start: {reason}\n{pool.problem_log}", hint=hint)
    return pool is not None and pool.ready >= workers


def _poll(deadline: float, launch: Launch) -> Iterator[None]:
    while time.monotonic() < deadline:
        yield
        time.sleep(0.05)
    raise Unavailable(f"the workers were not ready in time:\n{launch.logs()}", hint="raise start_timeout_s")
