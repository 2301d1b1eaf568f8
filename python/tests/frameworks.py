"""What the tests of `snakepit.integrations` share."""

from __future__ import annotations

import asyncio
import base64
import functools
import os
import random
import uuid
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec

from snakepit import LocalCluster

P = ParamSpec("P")

# No framework may send traces or look for updates, whatever the environment of the developer says.
os.environ.update(
    FASTMCP_CHECK_FOR_UPDATES="off",
    LANGCHAIN_TRACING_V2="false",
    LANGSMITH_TRACING="false",
    LANGSMITH_TRACING_V2="false",
    OPENAI_AGENTS_DISABLE_TRACING="1",
)

# Ids that differ in ways that a careless conversion to the id of a session would lose.
ODD_IDS = ("a", "A", "a/b", "a*", "a?", " a", "Zoë 🐍", "line\nbreak\0", "x" * 800, "x" * 801, "sealed:a")


def in_loop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Run an async test in its own event loop."""

    @functools.wraps(test)
    def run(*arguments: P.args, **named: P.kwargs) -> None:
        asyncio.run(test(*arguments, **named))

    return run


def new_prefix() -> str:
    """A prefix under which nothing is stored yet."""
    return f"{uuid.uuid4().hex[:8]}/"


def text_of(seed: int, length: int = 1000) -> str:
    """A random text, which compression can hardly shorten."""
    return base64.b64encode(random.Random(seed).randbytes(length)).decode()[:length]


def log_bytes(cluster: LocalCluster, prefix: str) -> int:
    """The size of all events of the sessions with this prefix."""
    with cluster.connect() as client:
        ids = [info.id for info in client.sessions(f"{prefix}*")]
        assert ids
        return sum(len(event.data) for session_id in ids for event in client.log(session=session_id))
