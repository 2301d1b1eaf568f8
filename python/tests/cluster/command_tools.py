"""Tools for the tests of the command line, and a way to run commands."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from typing import Any

from snakepit import Session, tool, workflow

# It clears the line, begins a new one, and has a control character that JSON does not escape.
FORGERY = "x\r\x1b[2K\x9b2J\nforged"


@workflow
def parent(session: Session) -> None:
    session.submit("trial", score=1, delay_s=3600).result()


@tool
def trial(session: Session, score: float) -> None:
    session.update("best", lambda best: max(best, score), default=0.0)


@tool
def count_items(session: Session) -> int:
    session["count"] = len(session["items"])
    return session["count"]


@tool
def forge() -> None:
    print(FORGERY.replace("\n", " "))
    raise ValueError(FORGERY)


class Commands:
    """Runs commands with the endpoints of a cluster."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.program = os.environ["SNAKEPIT_BIN"]
        self.environment = {**os.environ, "SNAKEPIT_ENDPOINTS": ",".join(endpoints)}

    def run(self, *words: object, input: bytes = b"", code: int = 0) -> tuple[str, str]:  # noqa: A002
        """Standard output and standard error, with their line ends as they are."""
        command = [self.program, *map(str, words)]
        done = subprocess.run(command, env=self.environment, input=input, capture_output=True, check=False)
        assert done.returncode == code, done
        return done.stdout.decode(), done.stderr.decode()

    def json(self, *words: object, code: int = 0) -> Any:
        return json.loads(self.run(*words, "-o", "json", code=code)[0])
