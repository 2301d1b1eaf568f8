"""The idempotency keys of steps that a workflow's step calls. Such calls have no journal entries."""

from __future__ import annotations

import hashlib
import itertools
import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from snakepit._running import WorkflowStep, has_safe_defaults, workflow_step
from snakepit._tools import _scopes


@dataclass(slots=True)
class _NestedCall:
    step: WorkflowStep
    parent: _NestedCall | None
    digest: Callable[[], bytes]
    # Derived on demand, because few calls need one.
    key: str = ""


_innermost: Final[ContextVar[_NestedCall | None]] = ContextVar("snakepit_nested_call", default=None)
# The keys that each try has handed out.
_taken: Final[weakref.WeakKeyDictionary[WorkflowStep, set[str]]] = weakref.WeakKeyDictionary()
_lock: Final = threading.RLock()


@_scopes.scope
def inside(digest: Callable[[], bytes] | None) -> Iterator[None]:
    """Give the block its own key if it is in a workflow's step. `digest` identifies its call."""
    if digest is None or (step := workflow_step.get()) is None or not has_safe_defaults():
        yield
        return
    call = _NestedCall(step, _innermost.get(), digest)
    token = _innermost.set(call)
    try:
        yield
    except BaseException:
        # If the step tries again, that call takes this one's place.
        _taken.get(step, set()).discard(call.key)
        raise
    finally:
        _innermost.reset(token)


def idempotency_key(step: WorkflowStep) -> str:
    """The key of the calling code, which is part of this step."""
    with _lock:
        return _key_of(step, _innermost.get())


def _key_of(step: WorkflowStep, call: _NestedCall | None) -> str:
    if call is None or call.step is not step:
        return step.idempotency_key
    if not call.key:
        prefix = _key_of(step, call.parent).encode() + call.digest()
        keys = (hashlib.sha256(b"%b%d" % (prefix, number)).hexdigest()[:32] for number in itertools.count(1))
        taken = _taken.setdefault(step, set())
        call.key = next(key for key in keys if key not in taken)
        taken.add(call.key)
    return call.key
