"""Projects with open jobs, and what a deploy says about them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from snakepit import Client, Job, Session
from tests.support.waiting import wait_until

SECRET = "4111-private"
HEADER = """
import asyncio, dataclasses, os, pathlib, random, socket, time
from snakepit import AsyncSession, Session, changed, current_job, durable, sleep, step, tool, workflow

FOLDER = pathlib.Path(os.environ["HOLDS"])

def effect(name):
    with open(FOLDER / "effects", "a") as file:
        print(name, file=file)
"""


def project(code: str) -> dict[str, str | bytes]:
    manifest = '[project]\nname = "app"\nversion = "1"\n[tool.snakepit]\nadapter = "app"\nsize = 1\n'
    return {"pyproject.toml": manifest, "app.py": HEADER + code}


def sealed(client: Client, subject: str) -> Session:
    return client.create_session(f"sealed:{subject}", subject=subject)


def effects(result: dict[str, Any]) -> dict[str, tuple[str, int]]:
    """The effect and the number of jobs, by tool."""
    by_tool = {it["tool"]: (it["effect"], it["count"]) for it in result["job_findings"]}
    assert len(by_tool) == len(result["job_findings"]), result
    return by_tool


def wait_until_suspended(jobs: Iterable[Job[Any]]) -> None:
    for job in jobs:
        wait_until(lambda job=job: job.status().state not in ("ready", "running"))
        assert job.status().state == "waiting", job.status()
        assert not is_blocked(job), job.status()


def is_blocked(job: Job[Any]) -> bool:
    return job.status().reason.startswith("blocked")
