"""What the tests of `snakepit.integrations` share."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import os
import random
import uuid
from collections.abc import Callable, Coroutine, Iterator
from fnmatch import fnmatch
from typing import Any, ParamSpec

import pytest

from snakepit import LocalCluster, Node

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


def names_in(cluster: LocalCluster, prefix: str, pattern: str) -> list[str]:
    """The matching variables of all sessions with this prefix."""
    with cluster.connect() as client:
        ids = [info.id for info in client.sessions(f"{prefix}*")]
        return [name for session_id in ids for name in client.session(session_id) if fnmatch(name, pattern)]


@contextlib.contextmanager
def node_with(**limits: int) -> Iterator[Node]:
    """One node, which stores the same as three and needs less processor time."""
    if not os.environ.get("SNAKEPIT_BIN"):
        pytest.skip("SNAKEPIT_BIN does not name the snakepit program; scripts/test sets it")
    settings = {f"SNAKEPIT_LIMITS__{name.upper()}": str(limit) for name, limit in limits.items()}
    with Node(environment=settings) as node:
        yield node
