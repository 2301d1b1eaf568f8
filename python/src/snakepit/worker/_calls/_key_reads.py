"""Stops a retry outside a workflow from repeating an effect under another idempotency key.

A step's key depends on its arguments, so `charge(fresh_token())` gets a new one in each attempt. The first
calls of a step that read their key leave a record among the job's stored steps, before they get the key.
A later attempt that makes none of these calls again gets no key for another call.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._tools._durable import mark_final
from snakepit._values import _tool_values
from snakepit.errors import Invalid, Refused
from snakepit.worker._calls._step_runs import StepRuns, enclosing_steps

RECORD: Final = "read its idempotency key"
# For each step, because records count as stored steps.
_RECORDS_MAX: Final = 10


@dataclass(slots=True)
class _Records:
    """Each record has the key of a call, and then those of the steps around the call."""

    earlier: list[list[bytes]]
    keys: set[bytes]


class KeyReads:
    """The calls of a job's steps that have read their key, as far as one attempt knows them."""

    def __init__(self, runs: StepRuns) -> None:
        self._runs = runs
        self._lock = threading.Lock()
        self._by_step: dict[str, _Records] = {}
        self._excused = 0

    def excuses(self, error: Invalid) -> bool:
        """Whether the job has no room for a result only because of the records."""
        if "steps, which is the limit" not in str(error):
            return False
        self._excused += 1
        return self._excused <= self._count()

    def _count(self) -> int:
        known = self._by_step.copy().values()
        earlier = sum(len(records.earlier) for records in known)
        unread = max(0, self._runs.trail.earlier.count(RECORD) - earlier)
        return unread + sum(len(records.keys) for records in known)

    def note(self, send: Callable[[Steps[Any]], Any]) -> None:
        """Record that the calling step reads its key. Raises Refused if it seems to have had another one."""
        run, *outer = enclosing_steps()
        # The arguments of an agent's tool come from the stored answer of its model.
        if run.is_tool:
            return
        with self._lock:
            if (records := self._by_step.get(run.name)) is None:
                earlier = send(self._read(run.name))
                records = self._by_step[run.name] = _Records(earlier, {keys[0] for keys in earlier})
            # After the last record, this call may be one that has none.
            if run.key in records.keys or len(records.keys) >= _RECORDS_MAX:
                return
            if records.earlier and not any(self._is_repeated(*keys) for keys in records.earlier):
                raise self._refuse(run.name)
            value, _ = _tool_values.encode([it.key.hex() for it in (run, *outer)])
            key = _record_key(run.name, len(records.keys))
            # The job may have no room left.
            with contextlib.suppress(Invalid):
                send(self._runs.stored.put(key, RECORD, StepResult(value=value)))
                records.keys.add(run.key)

    def _read(self, name: str) -> Steps[list[list[bytes]]]:
        records: list[list[bytes]] = []
        stored = self._runs.stored
        while stored.has_earlier_steps and (
            found := (yield from stored.get(_record_key(name, len(records))))
        ):
            records.append([bytes.fromhex(key) for key in json.loads(found.value.value)])
        return records

    def _is_repeated(self, key: bytes, *outer_keys: bytes) -> bool:
        """Whether this attempt has made a call again, or has replayed a step around it."""
        return key in self._runs.begun or not self._runs.replayed.isdisjoint((key, *outer_keys))

    def _refuse(self, name: str) -> Refused:
        error = Refused(
            f"the step {name} got no idempotency key, because an earlier attempt used one with other "
            "arguments, so its effect could happen twice",
            hint="compute the arguments in a step, list those that vary in ignore=, or read the key outside "
            "the step and pass it on; check what this job has done before you submit another",
        )
        self._runs.refusal, self._runs.has_failed = mark_final(error), True
        return error


def _record_key(name: str, number: int) -> bytes:
    return hashlib.sha256(f"{RECORD}/{number}/{name}".encode()).digest()
