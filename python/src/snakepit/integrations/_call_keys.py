"""Gives a tool call of a chat turn its own idempotency key, although that call isn't a step.

A model repeats an interrupted or failed call with a new id, so such a call takes over the earlier one's key.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from snakepit._running import agent_call_key, current, has_safe_defaults
from snakepit._tools._durable import current_job
from snakepit.integrations._agent_steps import setting


class Requested(NamedTuple):
    """The model has asked for a call.

    `origin` identifies it if it is saved before it runs. Otherwise its number among equal calls does, because
    a retry may get it from the model again.
    """

    id: str
    tool: str
    arguments: Any
    origin: str = ""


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
    # The request and the identity of each call. Some providers reuse ids, so the latest call counts.
    calls: dict[str, tuple[str, str]] = {}
    failed: defaultdict[str, list[str]] = defaultdict(list)
    counts: Counter[str] = Counter()
    for event in turn:
        if isinstance(event, Requested):
            request = json.dumps([event.tool, event.arguments], sort_keys=True, default=repr)
            counts[request] += 1
            own = f"{request} {event.origin or counts[request]}"
            calls[event.id] = request, failed[request].pop(0) if failed[request] else own
        elif event.id in calls:
            request, identity = calls[event.id]
            failed[request].append(identity)
    # A graph may keep its messages elsewhere.
    return calls[call_id][1] if call_id in calls else call_id
