"""The standard types that `deps` can have beyond those of every snapshot.

Only jobs that began before state machine version 18 store these forms.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from typing import Any, Final

from snakepit._values import _snapshots
from snakepit._values._misfit import MisfitError
from snakepit.integrations._run_inputs import is_text

_FACTORIES: Final[dict[str, Any]] = {it.__name__: it for it in (bool, dict, float, int, list, set, str)}


def form_of(kind: Any) -> _snapshots.Form | None:
    """How to get the state of an object, and the object from its state."""
    if is_text(kind):
        return str, kind
    if issubclass(kind, tuple) and hasattr(kind, "_make"):
        return list, kind._make
    if kind in (OrderedDict, Counter):
        return (lambda items: dict(items.items())), kind
    if kind is range:
        return (lambda it: [it.start, it.stop, it.step]), (lambda state: range(*state))
    if kind is defaultdict:
        return _defaultdict_state, lambda state: defaultdict(_FACTORIES[state[0]], state[1])
    return _snapshots.standard_form(kind)


def _defaultdict_state(items: defaultdict[Any, Any]) -> list[Any]:
    for name, factory in _FACTORIES.items():
        if factory is items.default_factory:
            return [name, dict(items)]
    raise MisfitError("has a default factory that can't be stored")
