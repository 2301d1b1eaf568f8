"""Runs a tool call of a chat turn, which isn't a step, with its own idempotency key and its own steps.

Ids change whenever the model is asked again or a graph starts over. So a key depends only on the tool, the
arguments and the number of equal calls in the turn, and a repeated call takes over a failed one's key.

Equal calls of a step are numbered, but a retry skips the tool calls that have finished. So each call of the
Agents SDK stores which step keys it has used, and later ones leave those out. LangGraph has `_task_steps`.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple, TypeVar, cast

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import AgentCall, agent_calls, current, has_safe_defaults
from snakepit._tools._durable import current_job
from snakepit._values import _encoding
from snakepit.errors import SnakepitError
from snakepit.integrations._agent_steps import setting
from snakepit.worker._calls._key_reads import RECORD

T = TypeVar("T")


class Requested(NamedTuple):
    """The model has asked for a call."""

    id: str
    tool: str
    arguments: Any


class Ended(NamedTuple):
    """The turn has a result for a call. An interrupted call counts as failed."""

    id: str
    has_failed: bool


def own_key(call_id: str, turn: Iterable[Requested | Ended]) -> contextlib.AbstractContextManager[None]:
    """The scope of one call of a turn. In a job that 0.10.0 has submitted, it keeps the job's key."""
    if current_job(None) is None or not has_safe_defaults():
        return contextlib.nullcontext()
    return _Call(call_id, turn).running()


async def run_call_async(
    call_id: str,
    turn: Iterable[Requested | Ended],
    function: Callable[[], Awaitable[T]],
    deferred: list[Callable[[], Awaitable[None]]],
) -> T:
    """Run a call with its `own_key`. Before it saves the result, the caller must run what is `deferred`."""
    if current_job(None) is None or not has_safe_defaults():
        return await function()
    call = _Call(call_id, turn)
    send = call.job.callbacks.async_session(call.job)._sender.run

    async def record() -> None:
        with contextlib.suppress(SnakepitError):
            await send(call.record())

    await send(call.skip_finished())
    with call.running():
        result = await function()
    deferred.append(record)
    return result


class _Call:
    def __init__(self, call_id: str, turn: Iterable[Requested | Ended]) -> None:
        self.job = cast("Any", current.get())
        self._outer_key = current_job().idempotency_key
        identities, self._finished = _identify(turn)
        # A graph may keep its messages elsewhere.
        identity = identities.get(call_id, call_id)
        self._record_key = self._digest(identity, call_id)
        with setting(agent_calls, ()):
            enclosing = self.job.step_idempotency_key()
        self._state = AgentCall(enclosing, self._digest(identity).hex()[:32], [])

    def running(self) -> contextlib.AbstractContextManager[None]:
        return setting(agent_calls, (*agent_calls.get(), self._state))

    def skip_finished(self) -> Steps[None]:
        runs = self.job.steps
        # Steps inside a workflow's step aren't stored.
        if self.job.entry.is_workflow:
            return
        for key in itertools.starmap(self._digest, self._finished):
            if key not in runs.agent_steps and runs.stored.has_earlier_steps:
                found = yield from runs.stored.get(key)
                runs.agent_steps[key] = [] if found is None else _encoding.decode(found.value, None)
            for name, step_key, effect_key in runs.agent_steps.get(key, ()):
                runs.skip(name, bytes.fromhex(step_key), bytes.fromhex(effect_key))

    def record(self) -> Steps[None]:
        runs = self.job.steps
        used = (it for it in self._state.steps if runs.is_taken(it.key))
        keys = [[it.name, it.key.hex(), it.effect_key.hex()] for it in used]
        runs.agent_steps[self._record_key] = keys
        if keys:
            # A job's timeline leaves out the steps with this name.
            yield from runs.stored.put(self._record_key, RECORD, StepResult(value=_encoding.encode(keys)[0]))

    def _digest(self, *parts: str) -> bytes:
        return hashlib.sha256(json.dumps([self._outer_key, *parts]).encode()).digest()


def _identify(turn: Iterable[Requested | Ended]) -> tuple[dict[str, str], list[tuple[str, str]]]:
    """The identity of each call by its id, and both for the calls that have succeeded."""
    # Some providers reuse ids, so the latest call counts.
    identities: dict[str, str] = {}
    taken: set[str] = set()
    finished = []
    for event in turn:
        if isinstance(event, Requested):
            text = json.dumps([event.tool, event.arguments], sort_keys=True, default=repr)
            identities[event.id] = next(it for n in itertools.count() if (it := f"{text} {n}") not in taken)
            taken.add(identities[event.id])
        elif event.has_failed:
            taken.discard(identities.get(event.id, ""))
        elif event.id in identities:
            finished.append((identities[event.id], event.id))
    return identities, finished
