"""What the JSON of an argument or result lacks: time zones, unset and hidden fields, and subclasses.

The sender describes its objects, and `_completion` applies the description to the objects that the
receiver's annotation has made of the JSON. So a description never chooses a class. It is stored with jobs,
and its format can only be extended. It is a map with these optional keys:

- `zone`: the name of a time's zone.
- `secret`: the JSON has only the mask of a secret.
- `unset`, `lost`: the fields that were never set, and the hidden ones that the class can't rebuild.
- `assigned`: the JSON of the fields of an argument that its constructor doesn't take.
- `adds`: for the name of each base class, a field that this class lacks.
- `parts`: descriptions by key or index. `each` describes all items of a list, and `keys` a map's keys.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Collection, Mapping, Set, ValuesView
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from snakepit._tools import _hidden
from snakepit._tools._records import RecordClass, record_class
from snakepit._tools._types import Type
from snakepit._values import _encoding, _forms, _zones
from snakepit._values._misfit import MisfitError, name_of

Details = dict[str, Any]

_COMPLETE: Final = frozenset((type(None), bool, int, float, str, bytes, date, timedelta, Decimal, UUID))
_MOMENTS: Final = (datetime, time)
_LISTS: Final = (list, tuple, deque, Set, ValuesView)


def may_have(parsed: Type) -> bool:
    """Whether a description can matter to a receiver with this annotation."""
    return any(it.sent is not None or it.origin in (datetime, time) for it in parsed.within())


def describe_argument(name: str, value: Any, sent: bytes) -> Details | None:
    """The description of an argument with this JSON. Raises Invalid if the JSON lacks a subclass's fields."""
    describer = _Describer()
    details = describer.describe(value, frozenset())
    for record, base in describer.undeclared:
        field = record.fields[record.added_fields[base]]
        if not any(f'"{key}":'.encode() in sent for key in field.keys):
            raise dropped_field(name_of(record.kind), field.name, base).as_invalid(f"argument {name}")
    return details


def describe_result(value: Any, parsed: Type) -> Details | None:
    """The description of a result with this annotation; None if its JSON lacks nothing."""
    return _Describer(parsed).describe(value, frozenset())


class _Describer:
    def __init__(self, result: Type | None = None) -> None:
        self._result = result
        # The subclasses in fields of models, each with the base class that the model declares.
        self.undeclared: set[tuple[RecordClass, type]] = set()
        # The ids of the objects around the current one. A serializer can cut a reference back to one.
        self._outer: set[int] = set()

    def describe(self, value: Any, declared: frozenset[Any]) -> Details | None:
        kind: Any = type(value)
        if kind is list:
            return self._items(value, declared)
        if isinstance(value, _MOMENTS):
            return {"zone": name} if (name := _zones.name_of(value)) else None
        if (record := record_class(kind)) is not None:
            if id(value) in self._outer:
                return None
            self._outer.add(id(value))
            details = self._record(record, value, declared)
            self._outer.remove(id(value))
            return details
        if isinstance(value, Mapping):
            keys, items = self._items(value.keys(), declared), self._parts(value, declared)
            return {**(items or {}), "keys": keys} if keys else items
        if isinstance(value, _LISTS):
            return self._items(_forms.form(value), declared)
        return {"secret": True} if _hidden.is_pydantic_secret(kind) and str(value) else None

    def _items(self, items: Collection[Any], declared: frozenset[Any]) -> Details | None:
        if (parts := self._each(items, declared)) is None:
            return None
        if parts.count(parts[0]) == len(parts):
            return parts[0] and {"each": parts[0]}
        return {"parts": {str(n): part for n, part in enumerate(parts) if part}}

    def _each(self, items: Collection[Any], declared: frozenset[Any]) -> list[Details | None] | None:
        """The description of each item, or None if there is evidently none. Most items need no visit."""
        kinds = set(map(type, items)) - _COMPLETE
        if not kinds:
            return None
        kind = kinds.pop() if len(kinds) == 1 else object
        objects: list[Any] = [item for item in items if type(item) is kind]
        if kind is list and _COMPLETE.issuperset(map(type, itertools.chain(*objects))):
            return None
        if kind is datetime and not any(map(_zones.name_of, {id(it.tzinfo): it for it in objects}.values())):
            return None
        record = record_class(kind) if len(objects) == len(items) > 1 else None
        is_declared = self._result is None or kind in self._result.classes
        if (
            record
            and is_declared
            and not record.is_recursive
            and (columns := record.columns(objects)) is not None
        ):
            return self._models(record, objects, columns)
        return [None if type(item) in _COMPLETE else self.describe(item, declared) for item in items]

    def _models(self, record: RecordClass, models: list[Any], columns: Mapping[str, list[Any]]) -> list[Any]:
        """The same as `_record` for each of these models, but column by column."""
        given = [frozenset(model.__pydantic_fields_set__) for model in models]
        unset = {names: record.unset(model) for names, model in dict(zip(given, models, strict=True)).items()}
        shared = {names: {"unset": fields} if fields else None for names, fields in unset.items()}
        described: list[Any] = list(map(shared.get, given))
        for name, column in columns.items():
            for n, part in enumerate(self._each(column, record.parsed.classes) or ()):
                if part:
                    own = described[n] or {}
                    described[n] = {**own, "parts": {**own.get("parts", {}), name: part}}
        return described

    def _parts(self, items: Mapping[Any, Any], declared: frozenset[Any]) -> Details | None:
        parts = {}
        for key, item in items.items():
            if type(item) not in _COMPLETE and (part := self.describe(item, declared)):
                parts[key_text(key)] = part
        return {"parts": parts} if parts else None

    def _record(self, record: RecordClass, value: Any, declared: frozenset[Any]) -> Details | None:
        if self._result is not None and record.kind not in self._result.classes:
            return self._foreign_record(record, value, self._result)
        visible, hidden = record.split(value, in_model=bool(declared) or record.is_model)
        # The hook of an outer object can link this one to itself again.
        hidden = {name: item for name, item in hidden.items() if id(item) not in self._outer}
        inner = record.parsed.classes if record.is_model else declared
        if record.parsed.root is not None:
            return self.describe(visible["root"], inner)
        details = self._parts(visible, inner) or {}
        if unset := record.unset(value):
            details["unset"] = unset
        if hidden and not record.is_from_sdk and (lost := record.lost(visible, hidden)):
            details["lost"] = lost
        if self._result is None and (assigned := [name for name in record.assigned if name in visible]):
            details["assigned"] = {name: _encoding.encode_json(visible[name]).decode() for name in assigned}
        if added := record.added_fields:
            details["adds"] = {base.__name__: name for base, name in added.items()}
            if record.kind not in declared:
                self.undeclared.update((record, base) for base in added if base in declared)
        return details or None

    def _foreign_record(self, record: RecordClass, value: Any, result: Type) -> Details | None:
        """Only the declared fields of such an object are sent. The others may be secret or circular."""
        names = result.field_names
        visible, hidden = record.split(value)
        details = self._parts({name: it for name, it in visible.items() if name in names}, frozenset()) or {}
        if not result.classes.isdisjoint(record.kind.__mro__[:-1]):
            details["unset"] = [name for name in record.unset(value) if name in names]
            details["lost"] = record.lost(visible, hidden) if hidden and not record.is_from_sdk else []
        return {key: part for key, part in details.items() if part} or None


def key_text(key: Any) -> str:
    """The key of a map in a description. Empty for one that only a serializer can write."""
    try:
        return _encoding.key_text(key)
    except MisfitError:
        return ""


def dropped_field(subclass: str, field: str, base: type) -> MisfitError:
    """The error for an argument that would lose the field of a subclass."""
    reason = f"has a {subclass} that would lose its field {field} as a {base.__name__}"
    return MisfitError(reason, "name its exact class in the annotation, or pass a dump without that field")
