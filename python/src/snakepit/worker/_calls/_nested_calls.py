"""The idempotency keys of steps that a workflow's step calls. Such calls have no journal entries.

The entry of a failed try has their records for `_key_reads`. A try that crashes leaves none.
"""

from __future__ import annotations

import hashlib
import itertools
import threading
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast

from snakepit._running import WorkflowStep, has_safe_defaults, workflow_step
from snakepit._tools import _scopes
from snakepit.errors import Refused
from snakepit.worker._calls import _key_reads
from snakepit.worker._calls._step_runs import Calls

if TYPE_CHECKING:
    from snakepit.worker._calls._trail import Trail

# An entry keeps this many of the first records, and as many of the last. A retry starts at either end.
_STORED_MAX: Final = 500
_GROUP_BYTES: Final = 6
_KEY_BYTES: Final = 16


class Records:
    """The nested calls that have read their keys in any try of a step, grouped by their step and caller."""

    def __init__(self, stored: Iterable[str] = (), *, are_lost: bool = False) -> None:
        self.are_lost = are_lost
        self.keys: dict[bytes, _key_reads.Keys] = {}
        self._ordered: list[str] = []
        for record in map(bytes.fromhex, stored):
            self.add(record[:_GROUP_BYTES], record[_GROUP_BYTES:])

    def add(self, group: bytes, key: bytes) -> None:
        """Record a call."""
        self.keys.setdefault(group, {})[key] = None
        self._ordered.append((group + key).hex())

    def stored(self) -> list[str]:
        """What an entry keeps."""
        return self._ordered[:_STORED_MAX] + self._ordered[_STORED_MAX:][-_STORED_MAX:]


@dataclass(eq=False, slots=True)
class Call:
    """A try of a workflow's step, or a call inside it."""

    step: WorkflowStep
    parent: Call | None = None
    name: str = ""
    digest: Callable[[], bytes] = bytes
    # Derived on demand, because few calls need one.
    key: bytes = b""
    children: Calls = field(default_factory=Calls)
    running: dict[Call, None] = field(default_factory=dict)


_innermost: Final[ContextVar[Call | None]] = ContextVar("snakepit_nested_call", default=None)
_lock: Final = threading.RLock()


class NestedCalls:
    """The calls inside one try."""

    def __init__(self, step: WorkflowStep, records: Records) -> None:
        self.root = Call(step)
        self.records = records
        self.checks = _key_reads.Checks()
        # Fails the try, even if its code catches the error.
        self.refusal: Refused | None = None

    def finish(self, trail: Trail) -> None:
        """Judge a try that has returned."""
        if self.refusal is not None:
            raise self.refusal
        self.checks.finish(trail)


@_scopes.scope
def inside(name: str, digest: Callable[[], bytes] | None) -> Iterator[None]:
    """Give the block its own key if it is in a workflow's step. `digest` identifies its call."""
    step, parent = workflow_step.get(), _innermost.get()
    if digest is None or step is None or not has_safe_defaults():
        yield
        return
    if parent is None or parent.step is not step:
        with _lock:
            parent = cast("NestedCalls", step.begin_nested_calls()).root
    call = Call(step, parent, name, digest)
    token = _innermost.set(call)
    parent.running[call] = None
    try:
        yield
    except BaseException:
        # If the step tries again, that call takes this one's place.
        parent.children.failed.add(call.key)
        raise
    finally:
        del parent.running[call]
        _innermost.reset(token)


def idempotency_key(step: WorkflowStep, trail: Trail, *, is_read: bool) -> str:
    """The key of the calling code, which is part of this step."""
    call = _innermost.get()
    if call is None or call.parent is None or call.step is not step:
        return step.idempotency_key
    with _lock:
        if is_read:
            _record(call, step.begin_nested_calls(), trail)
        return _key_of(call).hex()


def _key_of(call: Call) -> bytes:
    if call.parent is None:
        return call.step.idempotency_key.encode()
    if not call.key:
        prefix, calls = _key_of(call.parent) + call.digest(), call.parent.children
        keys = (hashlib.sha256(b"%b%d" % (prefix, it)).digest()[:_KEY_BYTES] for it in itertools.count(1))
        call.key = next(key for key in keys if key not in calls.begun or key in calls.failed)
        calls.add(call.key)
    return call.key


def _record(call: Call, nested: NestedCalls, trail: Trail) -> None:
    if (parent := call.parent) is None:
        return
    _record(parent, nested, trail)
    records = nested.records
    group = hashlib.sha256(_key_of(parent) + call.name.encode()).digest()[:_GROUP_BYTES]
    keys = records.keys.get(group, {})
    if _key_of(call) in keys:
        return
    if len(keys) == 1 and parent.children.begun.isdisjoint(keys):
        # A concurrent call that hasn't read its key yet may be the missing one.
        for sibling in parent.running.copy():
            _key_of(sibling)
    try:
        nested.checks.check(call.name, keys, parent.children, trail)
    except Refused as error:
        nested.refusal = error
        raise
    if records.are_lost:
        harmless_if = "each try passes it the same arguments for the same item"
        _key_reads.warn(call.name, "after the step around it was interrupted", harmless_if, trail)
    records.add(group, call.key)
