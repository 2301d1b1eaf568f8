"""Snapshots: objects as JSON values that name their classes, so that equal objects can be restored.

Model SDKs create objects that their own annotations reject, so restoring validates nothing. Unlike a pickle,
a snapshot can't name a function to call. It creates only data classes, of packages that are already imported.
"""

from __future__ import annotations

import contextlib
import importlib
import operator
import sys
from collections import deque
from collections.abc import Callable
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

from snakepit._values import _encoding
from snakepit._values._misfit import MisfitError
from snakepit._values._models import is_from_sdk as is_from_sdk  # noqa: PLC0414
from snakepit.errors import Invalid

_CLASS: Final = "__snakepit_class__"
# How to get the state of an object, and the object from its state.
Form = tuple[Callable[[Any], Any], Callable[[Any], Any]]
Forms = Callable[[type], Form | None]
_STANDARD: Final[dict[type, Form]] = {
    **{kind: (list, kind) for kind in (tuple, deque)},
    **{kind: (lambda items: sorted(items, key=repr), kind) for kind in (set, frozenset)},
    **{kind: (str, kind) for kind in (Decimal, UUID)},
    **{kind: (str, kind.fromisoformat) for kind in (date, datetime, time)},
    timedelta: (timedelta.total_seconds, lambda seconds: timedelta(seconds=seconds)),
    dict: (lambda items: [[*pair] for pair in items.items()], dict),
}
standard_form: Final[Forms] = _STANDARD.get


def take(value: Any, classes: set[type], forms: Forms = standard_form) -> Any:
    """The snapshot of a value. Adds its classes to `classes`. Unknown objects are left to the encoder."""
    kind = type(value)
    if kind is list:
        return [take(item, classes, forms) for item in value]
    if kind is dict and _CLASS not in value and all(type(key) is str for key in value):
        return {key: take(item, classes, forms) for key, item in value.items()}
    if form := forms(kind):
        state = form[0](value)
    elif _has_state(kind):
        state = value.value if isinstance(value, Enum) else value.__getstate__()
    else:
        # Data from outside, such as JSON in a `defaultdict`, must not pass for a snapshot and pick a class.
        return {_CLASS: None, "state": value} if _has_marker(value) else value
    # A class such as `ParsedResponse[Answer]` has no name in its module.
    kind = getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind
    classes.add(kind)
    return {_CLASS: f"{kind.__module__}:{kind.__qualname__}", "state": take(state, classes, forms)}


def restore(snapshot: Any, forms: Forms = standard_form) -> Any:
    """The value of a snapshot. Raises MisfitError if one of its classes doesn't exist."""
    if isinstance(snapshot, list):
        return [restore(item, forms) for item in snapshot]
    if not isinstance(snapshot, dict):
        return snapshot
    if _CLASS not in snapshot:
        return {key: restore(item, forms) for key, item in snapshot.items()}
    if snapshot[_CLASS] is None:
        return snapshot["state"]
    kind, state = _find(snapshot[_CLASS], forms), restore(snapshot["state"], forms)
    if form := forms(kind):
        return form[1](state)
    if issubclass(kind, Enum):
        return kind(state)
    value = object.__new__(kind)
    if hasattr(kind, "__setstate__"):
        value.__setstate__(state)
    else:
        # With slots, the state is a pair of maps.
        for attributes in state if isinstance(state, tuple) else (state,):
            for name, item in (attributes or {}).items():
                object.__setattr__(value, name, item)
    return value


def _has_marker(value: Any) -> bool:
    if value is not None and not isinstance(value, str | bytes | int | float):
        with contextlib.suppress(Invalid):
            return _CLASS.encode() in _encoding.encode_json(value, hook=_encoding.mark_array)
    return False


def _has_state(kind: type) -> bool:
    return issubclass(kind, Enum) or is_dataclass(kind) or hasattr(kind, "__pydantic_root_model__")


def _find(path: str, forms: Forms) -> Any:
    module, _, name = path.partition(":")
    try:
        # SDKs import their types lazily.
        owner = importlib.import_module(module) if module.partition(".")[0] in sys.modules else None
        kind = operator.attrgetter(name)(owner)
    except (ImportError, AttributeError):
        raise MisfitError(f"has the class {path}, which is not at the top level of its module") from None
    if not isinstance(kind, type) or not (forms(kind) or _has_state(kind)):
        raise MisfitError(f"names {path}, which is no data class")
    return kind
