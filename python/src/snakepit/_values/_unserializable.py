"""Converts objects inside results to JSON values. Objects that have no JSON form become markers.

`to_plain` converts as Snakepit 0.13 does. `with_markers` is for tools of this package, and only used if
SNAKEPIT_UNSERIALIZABLE_DETAIL is set. Otherwise such an object is an error.

============================================  ==============================================================
SNAKEPIT_TOLIST_MAX_ELEMENTS                  larger arrays become markers instead of lists; 1,000,000
SNAKEPIT_UNSERIALIZABLE_DETAIL                content of a marker in addition to the type: `none` (default),
                                              `type`, `repr_truncated` or `repr_redacted_truncated`
SNAKEPIT_UNSERIALIZABLE_REPR_MAXLEN           maximum number of characters of a repr; 500, at most 2,000
============================================  ==============================================================
"""

from __future__ import annotations

import math
import os
from array import array
from collections.abc import Callable, Mapping
from typing import Any, Final

from snakepit._values import _tables
from snakepit._values._forms import MisfitError, form
from snakepit._values._redaction import redact
from snakepit.errors import Invalid

MARK: Final = "__ffi_unserializable__"
TYPE: Final = "__type__"
REPR: Final = "__repr__"
DETAIL: Final = "SNAKEPIT_UNSERIALIZABLE_DETAIL"
DEPTH_MAX: Final = 100
TOLIST_MAX_ELEMENTS: Final = 1_000_000
REPR_MAXLEN: Final = 500
REPR_MAXLEN_MAX: Final = 2000

_UNCHANGED: Final = (str, int, float, bool, bytes, bytearray, memoryview, type(None))


def to_plain(value: Any, depth: int = DEPTH_MAX) -> Any:
    """Replace every object in a value that cannot be sent.

    Tries `model_dump()`, `to_dict()`, `_asdict()`, `tolist()` if the array is not too large, and
    `isoformat()`, in this order; otherwise creates a marker. Raises Invalid if the value is nested too deeply
    or contains itself.
    """
    if isinstance(value, _UNCHANGED):
        return value
    if depth == 0:
        raise Invalid(f"the value is nested more than {DEPTH_MAX} deep, or contains itself")
    if isinstance(value, Mapping):
        return {_key(key): to_plain(item, depth - 1) for key, item in value.items()}
    if _tables.needs_lists(value):
        return to_plain(form(value), depth - 1)
    # `_asdict` gives the fields of a named tuple.
    for name in ("model_dump", "to_dict", "_asdict"):
        converted = _call_method(value, name)
        if converted is not None:
            return to_plain(converted, depth - 1)
    if isinstance(value, (list, tuple)):
        return [to_plain(item, depth - 1) for item in value]
    if _fits_in_list(value):
        converted = _call_method(value, "tolist")
        if converted is not None:
            size = _count(converted)
            return to_plain(converted, depth - 1) if size <= _tolist_max() else mark(value)
    converted = _call_method(value, "isoformat")
    return converted if isinstance(converted, str) else mark(value)


def with_markers(value: Any, depth: int = DEPTH_MAX) -> Any:
    """Replace every object that has no JSON form by a marker. Other objects get their usual forms."""
    if isinstance(value, _UNCHANGED):
        return value
    if depth == 0:
        raise Invalid(f"the value is nested more than {DEPTH_MAX} deep, or contains itself")
    if isinstance(value, dict):
        return {key: with_markers(item, depth - 1) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [with_markers(item, depth - 1) for item in value]
    try:
        simpler = form(value)
    except MisfitError:
        return mark(value)
    return with_markers(simpler, depth - 1)


def mark(value: Any) -> dict[str, Any]:
    """The marker for an object that cannot be sent."""
    kind = type(value)
    marker: dict[str, Any] = {MARK: True, TYPE: f"{kind.__module__}.{kind.__qualname__}"}
    detail = os.environ.get(DETAIL, "none")
    if detail in ("repr_truncated", "repr_redacted_truncated"):
        text = _repr(value)
        # Remove secrets first, because a secret that is cut in half cannot be recognised.
        marker[REPR] = (redact(text) if detail == "repr_redacted_truncated" else text)[: _repr_max()]
    return marker


def _call_method(value: Any, name: str) -> Any:
    """Call a method without arguments. Returns None if it does not exist or fails."""
    if isinstance(value, type):
        return None
    method: Callable[[], Any] | None = getattr(value, name, None)
    if not callable(method):
        return None
    try:
        return method()
    except Exception:
        return None


def _fits_in_list(value: Any) -> bool:
    """Whether the value is small enough for `tolist`, according to its own size."""
    if isinstance(value, array):
        return len(value) <= _tolist_max()
    shape = getattr(value, "shape", None)
    sizes = shape if isinstance(shape, tuple) else ()
    if sizes and all(isinstance(n, int) for n in sizes):
        return math.prod(sizes) <= _tolist_max()
    size = getattr(value, "size", 0)
    return not isinstance(size, int) or size <= _tolist_max()


def _count(value: Any) -> int:
    return sum(_count(item) for item in value) if isinstance(value, list) else 1


def _key(key: Any) -> Any:
    return key if isinstance(key, (str, int, float, bool, type(None))) else str(key)


def _repr(value: Any) -> str:
    try:
        return repr(value)
    except Exception as error:
        return f"<repr failed: {type(error).__name__}>"


def _tolist_max() -> int:
    return _number("SNAKEPIT_TOLIST_MAX_ELEMENTS", TOLIST_MAX_ELEMENTS)


def _repr_max() -> int:
    return min(_number("SNAKEPIT_UNSERIALIZABLE_REPR_MAXLEN", REPR_MAXLEN), REPR_MAXLEN_MAX)


def _number(name: str, default: int) -> int:
    text = os.environ.get(name, "")
    return int(text) if text.isascii() and text.isdigit() else default
