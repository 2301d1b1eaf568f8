"""Copies the arguments of steps."""

from __future__ import annotations

import contextlib
import copy
import copyreg
import dataclasses
import functools
from collections import deque
from typing import Any, Final

SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
# With any of these, a class has a say in how it is copied.
_COPY_HOOKS: Final = (
    *("__deepcopy__", "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__slots__"),
    *("__new__", "__getnewargs__", "__getnewargs_ex__", "__getattr__", "__getattribute__"),
)
_put: Final = object.__setattr__


def copy_data(value: Any) -> Any:
    """A copy of a container or a record. Sessions, clients and whatever can't be copied stay shared."""
    if type(value) not in SCALARS and (
        isinstance(value, list | dict | set | tuple | deque | bytearray)
        or dataclasses.is_dataclass(value)
        or hasattr(value, "model_dump")
    ):
        with contextlib.suppress(Exception):
            return _deep_copy(value, {}, False)
    return value


def _deep_copy(value: Any, copies: dict[int, Any], copies_keys: bool) -> Any:
    """Like `copy.deepcopy`, but several times faster. Outside of other objects, a dict keeps its keys."""
    kind: Any = type(value)
    if id(value) in copies:
        return copies[id(value)]
    if kind is list or (kind is dict and (not copies_keys or SCALARS.issuperset(map(type, value)))):
        copied = copies[id(value)] = value.copy()
        for key, item in enumerate(value) if kind is list else value.items():
            if type(item) not in SCALARS:
                copied[key] = _deep_copy(item, copies, copies_keys)
        return copied
    layout = _layout(kind)
    is_model = layout == "model" and value.__pydantic_extra__ is None and value.__pydantic_private__ is None
    if not is_model and layout != "data":
        return copy.deepcopy(value, copies)
    copied = copies[id(value)] = kind.__new__(kind)
    attributes = value.__dict__.copy()
    for name, item in attributes.items():
        if type(item) not in SCALARS:
            attributes[name] = _deep_copy(item, copies, True)
    _put(copied, "__dict__", attributes)
    if is_model:
        _put(copied, "__pydantic_fields_set__", value.__pydantic_fields_set__.copy())
        _put(copied, "__pydantic_extra__", None)
        _put(copied, "__pydantic_private__", None)
    return copied


@functools.lru_cache(maxsize=1024)
def _layout(kind: Any) -> str:
    """Is "model" or "data" for the pydantic and data classes that are copied in the default way."""
    if getattr(getattr(kind, "__deepcopy__", None), "__module__", None) == "pydantic.main":
        return "model"
    has_hook = any(vars(base).get(name) for base in kind.__mro__[:-1] for name in _COPY_HOOKS)
    is_usual = not has_hook and kind not in copyreg.dispatch_table and "__dict__" in dir(kind)
    return "data" if is_usual and dataclasses.is_dataclass(kind) else ""
