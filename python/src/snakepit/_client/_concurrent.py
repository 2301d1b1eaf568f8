"""Interleaves independent sequences of calls. Nothing here sends requests."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any, Final, TypeVar, cast

from snakepit._client._scope import Batch, Call, Steps
from snakepit.errors import SnakepitError

R = TypeVar("R")

CONCURRENT_MAX: Final = 64


def concurrently(branches: Iterable[Steps[R]]) -> Steps[list[R]]:
    """Run branches that only yield calls, and return their results in order.

    Each batch has the next call of every running branch. So branches can share state without locks, and an
    error that one of them raises, or an interrupt, ends them all.
    """
    results: dict[int, R] = {}
    unstarted = enumerate(branches)
    running: list[tuple[int, Steps[R], Call[Any]]] = []

    def advance(number: int, branch: Steps[R], outcome: object) -> None:
        try:
            call = branch.throw(outcome) if isinstance(outcome, SnakepitError) else branch.send(outcome)
        except StopIteration as end:
            results[number] = end.value
        else:
            running.append((number, branch, cast("Call[Any]", call)))

    while True:
        while added := list(islice(unstarted, CONCURRENT_MAX - len(running))):
            for number, branch in added:
                advance(number, branch, None)
        if not running:
            return [results[number] for number in range(len(results))]
        sent, running = running, []
        outcomes = yield Batch([call for _, _, call in sent])
        for (number, branch, _), outcome in zip(sent, outcomes, strict=True):
            advance(number, branch, outcome)
