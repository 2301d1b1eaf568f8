"""Keeps a repeated call of a step from having its effect again under another idempotency key.

A call's key depends on its arguments, so `charge(fresh_token())` gets a new one in each try. Its position
would be no better: in a loop over the unpaid customers, a retry would give the second one the first one's
key. So each call that reads its key is recorded, and `Checks` compares it with the step's other calls.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import json
import threading
from collections.abc import Callable
from typing import Any, Final

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import warn_once
from snakepit._tools._durable import mark_final
from snakepit._values import _tool_values
from snakepit.errors import Invalid, Refused
from snakepit.worker._calls._step_runs import Calls, StepRun, StepRuns, enclosing_steps
from snakepit.worker._calls._trail import Trail

# Nodes know this name, and leave such steps out of a job's timeline.
RECORD: Final = "read its idempotency key"
# The recorded keys of one caller's calls of one step, as an ordered set.
Keys = dict[bytes, None]
_DIFFERENT_ITEMS: Final = "its calls are for different items, as in a loop"
_STABLE_ARGUMENTS: Final = "compute arguments that vary in a step, or list them in ignore="


class Checks:
    """Judges the calls that get new keys in one attempt, or in one try of a workflow's step."""

    def __init__(self) -> None:
        # By key: earlier calls that their try had not yet repeated when it gave out a new key.
        self._skipped: dict[bytes, tuple[str, Calls]] = {}

    def check(self, name: str, keys: Keys, calls: Calls, trail: Trail) -> None:
        """Judge a call that is about to get a new key, after the calls that had `keys`.

        Raises Refused if there was only one, which this try hasn't repeated: a shared key made that program
        right. Several keys are more likely those of a loop, whose retry may start with any item.
        """
        latest = next(reversed(keys), None)
        if latest is not None and latest not in calls.begun:
            if len(keys) == 1:
                raise _refusal(name)
            self._skipped[latest] = (name, calls)
        if not keys.keys().isdisjoint(calls.failed):
            hint = "for a failover, read the key outside the step; in a loop, catch failures inside the step"
            warn(name, "after one of its calls had failed", _DIFFERENT_ITEMS, trail, hint)

    def finish(self, trail: Trail) -> None:
        """After a success, warn of the calls that the try has never repeated."""
        for key, (name, calls) in self._skipped.copy().items():
            if key not in calls.begun:
                warn(name, "in a retry that left out an earlier call", _DIFFERENT_ITEMS, trail)


def _refusal(name: str) -> Refused:
    message = (
        f"the step {name} got no idempotency key, because an earlier try used one with other arguments, "
        "so its effect could happen twice"
    )
    hint = (
        f"{_STABLE_ARGUMENTS}; in a loop or poller, list the items in a step, or build each key outside the "
        "step from the job's key and the item; check what this job has done before you submit another"
    )
    return mark_final(Refused(message, hint=hint))


def warn(name: str, when: str, harmless_if: str, trail: Trail, hint: str = _STABLE_ARGUMENTS) -> None:
    """Show on the job that a call may have repeated an effect, and how its owner can rule that out."""
    subject = f"the step {name} got an idempotency key"
    message = (
        f"{subject} {when}. Nothing is wrong if {harmless_if}. Otherwise, its effect may have happened "
        f"twice; hint: {hint}"
    )
    warn_once(message)
    trail.add_loss(message, subject)


class KeyReads:
    """The records of a job that is no workflow. They are stored steps, numbered for each step and caller."""

    def __init__(self, runs: StepRuns) -> None:
        self.checks = Checks()
        self._runs = runs
        self._lock = threading.Lock()
        self._keys: dict[bytes, Keys] = {}

    def note(self, send: Callable[[Steps[Any]], Any]) -> None:
        """Record that the calling step reads its key, which also depends on the steps around it."""
        with self._lock:
            for run in reversed(list(enclosing_steps())):
                send(self._record(run))

    def _record(self, run: StepRun) -> Steps[None]:
        runs = self._runs
        prefix = (b"" if run.parent is None else run.parent.effect_key) + run.name.encode()
        if (keys := self._keys.get(prefix)) is None:
            keys = self._keys[prefix] = yield from self._load(prefix)
        if run.effect_key in keys:
            return
        try:
            self.checks.check(run.name, keys, run.siblings, runs.trail)
        except Refused as error:
            runs.refusal, runs.has_failed = error, True
            raise
        value, _ = _tool_values.encode(run.effect_key.hex())
        # A job without room can't store the step's result either, which reports the limit.
        with contextlib.suppress(Invalid):
            yield from runs.stored.put(_record_key(prefix, len(keys)), RECORD, StepResult(value=value))
        keys[run.effect_key] = None

    def _load(self, prefix: bytes) -> Steps[Keys]:
        keys: Keys = {}
        stored = self._runs.stored
        for number in itertools.count() if stored.has_earlier_steps else ():
            if (found := (yield from stored.get(_record_key(prefix, number)))) is None:
                break
            keys[bytes.fromhex(json.loads(found.value.value))] = None
        return keys


def _record_key(prefix: bytes, number: int) -> bytes:
    return hashlib.sha256(b"%b/%d/%b" % (RECORD.encode(), number, prefix)).digest()
