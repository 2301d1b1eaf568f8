"""Gives a tool call of a chat turn its own idempotency key, although that call isn't a step.

The key can't depend on the call's id, because a model repeats an interrupted or failed call with a new one.
So it depends on the tool, the arguments, and the number of equal calls in the turn that haven't failed.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from snakepit._running import agent_call_key, current, has_safe_defaults
from snakepit._tools._durable import current_job
from snakepit.integrations._agent_steps import setting


class Requested(NamedTuple):
    """The model has asked for a call."""

    id: str
    tool: str
    arguments: Any


class Failed(NamedTuple):
    """A call has ended with an error, or was interrupted."""

    id: str


@contextlib.contextmanager
def own_key(call_id: str, turn: Iterable[Requested | Failed]) -> Iterator[None]:
    """Run one call of a turn. In a job that 0.10.0 has submitted, it keeps the job's key."""
    call, job = current.get(), current_job(None)
    if call is None or job is None or not has_safe_defaults():
        yield
        return
    with setting(agent_call_key, None):
        enclosing = call.step_idempotency_key()
    key = hashlib.sha256(f"{job.idempotency_key} {_identify(call_id, turn)}".encode()).hexdigest()[:32]
    with setting(agent_call_key, (enclosing, key)):
        yield


def _identify(call_id: str, turn: Iterable[Requested | Failed]) -> str:
    # Some providers reuse ids, so the latest call counts.
    identities: dict[str, str] = {}
    taken: set[str] = set()
    for event in turn:
        if isinstance(event, Failed):
            taken.discard(identities.get(event.id, ""))
            continue
        text = json.dumps([event.tool, event.arguments], sort_keys=True, default=repr)
        identities[event.id] = next(it for n in itertools.count() if (it := f"{text} {n}") not in taken)
        taken.add(identities[event.id])
    # A graph may keep its messages elsewhere.
    return identities.get(call_id, call_id)
