"""Copies the arguments of steps."""

from __future__ import annotations

import contextlib
import copy
import copyreg
import dataclasses
import functools
import operator
from collections import deque
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import chain, repeat
from typing import Any, Final
from uuid import UUID

from snakepit._values._encoding import BULK_ITEMS_MIN

SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
_IMMUTABLE: Final = SCALARS | {date, datetime, time, timedelta, Decimal, UUID}
# With any of these, a class has a say in how it is copied.
_COPY_HOOKS: Final = (
    *("__deepcopy__", "__reduce_ex__", "__reduce__", "__getstate__", "__setstate__", "__slots__"),
    *("__new__", "__getnewargs__", "__getnewargs_ex__", "__getattr__", "__getattribute__"),
)
_put: Final = object.__setattr__
_model_extras: Final = operator.attrgetter("__pydantic_extra__", "__pydantic_private__")
given_fields: Final = operator.attrgetter("__pydantic_fields_set__")


def put_all(instances: list[Any], name: str, values: Iterable[Any]) -> None:
    """Set an attribute of many objects without validation, even if they are frozen."""
    deque(map(_put, instances, repeat(name), values), maxlen=0)


class Copier:
    """Like `copy.deepcopy`, but several times faster. It notes what it finds, which saves other searches."""

    def __init__(self) -> None:
        # The pydantic models and data classes that it has copied field by field.
        self.records: set[type] = set()
        # Whether it has found nothing else but lists, dicts and immutable values. The copies then share
        # nothing that can change, and contain no secrets.
        self.has_seen_all = True
        self._copies: dict[int, Any] = {}

    def copy(self, value: Any) -> Any:
        """A copy of a container or a record. Sessions, clients and whatever can't be copied stay shared."""
        if type(value) in _IMMUTABLE:
            return value
        if (
            isinstance(value, list | dict | set | tuple | deque | bytearray)
            or dataclasses.is_dataclass(value)
            or hasattr(value, "model_dump")
        ):
            self._copies = {}
            with contextlib.suppress(Exception):
                return self._copy(value, False)
        self.has_seen_all = False
        return value

    def _copy(self, value: Any, copies_keys: bool) -> Any:
        """Outside of other objects, a dict keeps its keys."""
        kind: Any = type(value)
        copies = self._copies
        if id(value) in copies:
            return copies[id(value)]
        if kind is list:
            copied = copies[id(value)] = value.copy()
            if not _IMMUTABLE.issuperset(map(type, value)):
                copied[:] = self._copy_flat_items(value) or [
                    it if type(it) in _IMMUTABLE else self._copy(it, copies_keys) for it in value
                ]
            return copied
        if kind is dict and (has_plain_keys := _IMMUTABLE.issuperset(map(type, value))) | (not copies_keys):
            self.has_seen_all &= has_plain_keys
            copied = members = copies[id(value)] = value.copy()
        else:
            layout = _layout(kind)
            is_model = layout == "model" and not (value.__pydantic_extra__ or value.__pydantic_private__)
            if not is_model and layout != "data":
                self.has_seen_all &= layout == "enum"
                return copy.deepcopy(value, copies)
            self.records.add(kind)
            copies_keys = True
            copied = copies[id(value)] = kind.__new__(kind)
            _put(copied, "__dict__", members := value.__dict__.copy())
            if is_model:
                _put(copied, "__pydantic_fields_set__", value.__pydantic_fields_set__.copy())
                _put(copied, "__pydantic_extra__", None if value.__pydantic_extra__ is None else {})
                _put(copied, "__pydantic_private__", None if value.__pydantic_private__ is None else {})
        for key, item in members.items():
            if type(item) not in _IMMUTABLE:
                members[key] = self._copy(item, copies_keys)
        return copied

    def _copy_flat_items(self, items: list[Any]) -> list[Any] | None:
        """Copy many dicts or records of one class at once. None unless all their members are immutable."""
        if len(items) < BULK_ITEMS_MIN or len(set(map(type, items))) > 1:
            return None
        kind: Any = type(items[0])
        layout = _layout(kind)
        if kind is not dict and layout not in ("model", "data"):
            return None
        if layout == "model" and list(map(_model_extras, items)).count((None, None)) < len(items):
            return None
        maps: list[Any] = items if kind is dict else list(map(vars, items))
        members = chain(set().union(*maps), chain.from_iterable(map(dict.values, maps)))
        if any(_layout(it) != "enum" for it in set(map(type, members)) - _IMMUTABLE):
            return None
        ids = list(map(id, items))
        if len(set(ids)) < len(ids) or not self._copies.keys().isdisjoint(ids):
            return None
        copies = list(map(dict.copy, maps))
        if kind is not dict:
            self.records.add(kind)
            maps, copies = copies, list(map(kind.__new__, repeat(kind, len(items))))
            put_all(copies, "__dict__", maps)
        if layout == "model":
            put_all(copies, "__pydantic_fields_set__", map(set, map(given_fields, items)))
            put_all(copies, "__pydantic_extra__", repeat(None))
            put_all(copies, "__pydantic_private__", repeat(None))
        self._copies.update(zip(ids, copies, strict=True))
        return copies


@functools.lru_cache(maxsize=1024)
def _layout(kind: Any) -> str:
    """Is "model" or "data" for the pydantic and data classes that are copied in the default way."""
    if getattr(getattr(kind, "__deepcopy__", None), "__module__", None) == "pydantic.main":
        return "model"
    if issubclass(kind, Enum):
        return "enum" if SCALARS.issuperset(type(member.value) for member in kind) else ""
    has_hook = any(vars(base).get(name) for base in kind.__mro__[:-1] for name in _COPY_HOOKS)
    is_usual = not has_hook and kind not in copyreg.dispatch_table and "__dict__" in dir(kind)
    return "data" if is_usual and dataclasses.is_dataclass(kind) else ""
