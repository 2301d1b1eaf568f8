"""What the JSON of an argument or result lacks: time zones, unset and hidden fields, and subclasses.

The sender describes its objects, and the receiver applies the description to the objects that its own
annotation has made of the JSON. So a description never chooses a class. It is stored with jobs, and its
format can only be extended. It is a map with these optional keys:

- `zone`: the name of a time's zone.
- `secret`: the JSON has only the mask of a secret.
- `unset`, `lost`: the fields that were never set, and the hidden ones that the class can't rebuild.
- `adds`: for the name of each base class, a field that this class lacks.
- `parts`: descriptions by key or index. `each` describes all items of a list, and `keys` a map's keys.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Set, ValuesView
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from snakepit._tools import _hidden
from snakepit._tools._conversion import read_item
from snakepit._tools._records import RecordClass, record_class
from snakepit._tools._types import Type
from snakepit._values import _detail_texts, _encoding, _forms, _zones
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
            raise _dropped(name_of(record.kind), field.name, base).as_invalid(f"argument {name}")
    return details


def apply_to_arguments(arguments: dict[str, Any], text: str) -> None:
    """Complete the converted arguments of a call. Raises Invalid."""
    for name, details in _detail_texts.from_text(text).items():
        try:
            if name in arguments:
                arguments[name] = apply(arguments[name], details, is_argument=True)
        except MisfitError as error:
            raise error.as_invalid(f"argument {name}") from None


def describe_result(value: Any, parsed: Type) -> Details | None:
    """The description of a result with this annotation; None if its JSON lacks nothing."""
    return _Describer(parsed).describe(value, frozenset())


class _Describer:
    def __init__(self, result: Type | None = None) -> None:
        self._result = result
        # The subclasses in fields of models, each with the base class that the model declares.
        self.undeclared: set[tuple[RecordClass, type]] = set()
        # The ids of the objects around the current one that have another class than the result declares.
        self._foreign: set[int] = set()

    def describe(self, value: Any, declared: frozenset[Any]) -> Details | None:
        kind: Any = type(value)
        if kind is list:
            return self._items(value, declared)
        if isinstance(value, _MOMENTS):
            return {"zone": name} if (name := _zones.name_of(value)) else None
        if (record := record_class(kind)) is not None:
            return self._record(record, value, declared)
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
        if record is not None and is_declared and (columns := record.columns(objects)) is not None:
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
                parts[_encoding.key_text(key)] = part
        return {"parts": parts} if parts else None

    def _record(self, record: RecordClass, value: Any, declared: frozenset[Any]) -> Details | None:
        if self._result is not None and record.kind not in self._result.classes:
            return self._foreign_record(record, value, self._result)
        visible, hidden = record.split(value)
        inner = record.parsed.classes if record.is_model else declared
        if record.parsed.root is not None:
            return self.describe(visible["root"], inner)
        details = self._parts(visible, inner) or {}
        if unset := record.unset(value):
            details["unset"] = unset
        if hidden and not record.is_from_sdk and (lost := record.lost(visible, hidden)):
            details["lost"] = lost
        if added := record.added_fields:
            details["adds"] = {base.__name__: name for base, name in added.items()}
            if record.kind not in declared:
                self.undeclared.update((record, base) for base in added if base in declared)
        return details or None

    def _foreign_record(self, record: RecordClass, value: Any, result: Type) -> Details | None:
        """Only the declared fields of such an object are sent. The others may be secret or circular."""
        if id(value) in self._foreign:
            return None
        names = result.field_names
        self._foreign.add(id(value))
        visible, hidden = record.split(value)
        details = self._parts({name: it for name, it in visible.items() if name in names}, frozenset()) or {}
        self._foreign.remove(id(value))
        if not result.classes.isdisjoint(record.kind.__mro__[:-1]):
            details["unset"] = [name for name in record.unset(value) if name in names]
            details["lost"] = record.lost(visible, hidden) if hidden and not record.is_from_sdk else []
        return {key: part for key, part in details.items() if part} or None


def apply(value: Any, details: Details, *, is_argument: bool) -> Any:
    """A value that was converted from JSON, as its sender had it. Changes it in place if that is possible.

    Raises MisfitError if an argument has lost the fields of a subclass.
    """
    kind: Any = type(value)
    if (record := record_class(kind)) is not None:
        return _apply_to_record(record, value, details, is_argument)
    if "zone" in details and isinstance(value, datetime | time):
        return _zones.in_zone(value, details["zone"])  # type: ignore[type-var]
    if "secret" in details and _hidden.is_pydantic_secret(kind):
        return _hidden.lost_secret(kind)
    if isinstance(value, dict):
        keys = apply(list(value), details["keys"], is_argument=is_argument) if "keys" in details else value
        texts = map(_encoding.key_text, value)
        pairs = list(zip(keys, _apply_to_parts(texts, value.values(), details, is_argument), strict=True))
        value.clear()
        value.update(dict(pairs))
    elif isinstance(value, list | tuple | deque | set | frozenset):
        items = value if kind is list else _forms.form(value)
        items = _apply_to_parts(range(len(items)), items, details, is_argument)
        return getattr(kind, "_make", kind)(items)
    return value


def _apply_to_parts(
    keys: Iterable[Any], items: Iterable[Any], details: Details, is_argument: bool
) -> list[Any]:
    parts, each, applied = details.get("parts", {}), details.get("each"), list(items)
    for n, key in enumerate(keys):
        if part := each or parts.get(str(key)):
            try:
                applied[n] = apply(applied[n], part, is_argument=is_argument)
            except MisfitError as error:
                error.add_step(key)
                raise
    return applied


def _apply_to_record(record: RecordClass, value: Any, details: Details, is_argument: bool) -> Any:
    if record.parsed.root is not None:
        record.put(value, "root", apply(value.root, details, is_argument=is_argument))
        return value
    if is_argument and "adds" in details and not record.parsed.is_open:
        name = details["adds"].get(record.kind.__name__)
        if name is not None and name not in record.fields:
            raise _dropped("subclass", name, record.kind)
    for key, part in details["parts"].items() if "parts" in details else ():
        if (field := record.parsed.by_key.get(key) or record.fields.get(key)) and field.attribute:
            item = _hidden.read(value, field.attribute, None)
            applied = read_item(lambda it: apply(it, part, is_argument=is_argument), key, item)  # noqa: B023
            if applied is not item:
                record.put(value, field.attribute, applied)
    if record.is_model and "unset" in details:
        value.__pydantic_fields_set__.difference_update(details["unset"])
    if "lost" in details:
        # Where the receiver's class has no such attribute, reading it fails anyway.
        record.lose(value, (record.split(value)[1].keys() | record.fields.keys()) & set(details["lost"]))
    return value


def _dropped(subclass: str, field: str, base: type) -> MisfitError:
    reason = f"has a {subclass} that would lose its field {field} as a {base.__name__}"
    return MisfitError(reason, "name its exact class in the annotation")
