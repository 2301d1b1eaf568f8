"""Generators that need long for their next value, like a language model, and tools that name their caller."""

from __future__ import annotations

import os
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from snakepit import AsyncSession, AsyncTransaction, Session, Transaction, tool


def _tokens(gate: str) -> Iterator[int]:
    given = 0
    try:
        yield os.getpid()
        Path(f"{gate}.resumed").touch()
        while not os.path.exists(gate):
            time.sleep(0.01)
        for given in range(1, 1000):
            yield given
    finally:
        Path(f"{gate}.closed").write_text(str(given))


@tool
def tokens(gate: str) -> Iterator[int]:
    """Yields the id of its process, and more when the gate is open. Notes how far it got."""
    yield from _tokens(gate)


@tool
async def tokens_async(gate: str) -> AsyncIterator[int]:
    """The same, without ever awaiting anything."""
    for token in _tokens(gate):
        yield token


@tool
def pid() -> int:
    return os.getpid()


@tool
def who(session: Session) -> str:
    return session.with_options(principal="mallory").caller


@tool
async def who_async(session: AsyncSession) -> str:
    return session.with_options(timeout_s=1).caller


@tool
def who_atomic(session: Transaction) -> str:
    return session.caller


@tool
async def who_atomic_async(session: AsyncTransaction) -> str:
    return session.caller
