"""Splits a value into its JSON and its description."""

from __future__ import annotations

import contextlib
import operator
from array import array
from collections.abc import Collection, Mapping, Sequence, Set, ValuesView
from itertools import repeat
from typing import Any, Final

from snakepit._tools import _details, _hidden
from snakepit._tools._exact import _classes
from snakepit._tools._exact._kinds import Kind, can_restore, kind_of
from snakepit._tools._exact._restore import RAW_ARRAY, Description, restore
from snakepit._tools._records import RecordClass, is_same, record_class
from snakepit._tools._types import ANY, Type
from snakepit._values import _arrays, _encoding, _forms, _table_types
from snakepit._values._content import Content
from snakepit._values._copying import given_fields
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid

Taken = tuple[Any, Description | None]

_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))


def take(value: Any, parsed: Type = ANY, *, is_strict: bool = False) -> Taken:
    """A value's JSON, which can still have bytes and arrays, and its description. Raises MisfitError.

    `parsed` is its annotation, through which classes without a path can be found. With `is_strict`, an
    object whose class can't be restored is an error.
    """
    return _Taker(parsed, is_strict=is_strict).take(value, _encoding.DEPTH_MAX)


class _Taker:
    def __init__(self, parsed: Type, *, is_strict: bool) -> None:
        self._parsed, self._is_strict = parsed, is_strict
        # How many objects have become their JSON form.
        self._converted = 0
        # How many models have become their own dump.
        self._dumped = 0
        # The ids of the records around the current value.
        self._outer: set[int] = set()
        self._names: dict[type, Description | None] = {}
        # The standard classes so far whose instances can all be restored.
        self._kinds: dict[type, tuple[Kind, Description]] = {}
        # Times in one zone share a description, so that the records around them are seen to be alike.
        self._with_details: dict[object, Description] = {}
        # The classes for which `_records` is running, or has given up.
        self._irregular: set[type] = set()

    def take(self, value: Any, depth: int) -> Taken:
        kind: Any = type(value)
        if kind in _SCALARS or kind is Content:
            return value, None
        if depth == 0:
            raise _encoding.too_deep()
        if kind is list:
            return self._list(value, depth - 1)
        if kind is dict:
            return self._dict(value, depth - 1)
        if kind in self._kinds:
            return self._standard(value, *self._kinds[kind], depth)
        if (record := record_class(kind)) is not None and (named := self._name(kind)):
            return self._record_or_dump(record, value, named, depth)
        known = kind_of(kind)
        if known is None and _table_types.name_of(value):
            form, table = _table_types.take_table(value)
            return form, {"table": table}
        if kind.__name__ == "ndarray" and _arrays.is_raw(value):
            return value, RAW_ARRAY
        if known and can_restore(known, value) and (named := self._name(kind)):
            if not known.is_uncertain and kind.__name__ not in ("ndarray", "defaultdict"):
                self._kinds[kind] = known, named
            return self._standard(value, known, named, depth)
        return self._documented_form(value, depth)

    def _standard(self, value: Any, known: Kind, named: Description, depth: int) -> Taken:
        state, detail = known.split(value)
        if detail is not None:
            named = named | {"detail": list(self.take(detail, _encoding.DEPTH_MAX))}
            if type(detail) is dict:
                named = self._with_details.setdefault((type(value), *detail.items()), named)
        if type(state) in _SCALARS:
            return state, named
        return _with_state(dict(named), self.take(state, depth))

    def _documented_form(self, value: Any, depth: int) -> Taken:
        """For an object whose class can't be restored. The items of a container still can be."""
        if self._is_strict:
            raise MisfitError("has a class that can't be restored")
        self._converted += 1
        is_text = isinstance(value, str | bytes | bytearray | memoryview | array)
        if isinstance(value, Mapping | Sequence | Set | ValuesView) and not is_text:
            return self.take(_forms.form(value), depth)
        return _encoding.as_received(value, _encoding.mark_array), None

    def _name(self, kind: type) -> Description | None:
        """The part of a description that names a class; None if a replay couldn't find the class."""
        if kind not in self._names:
            self._names[kind] = self._new_name(kind)
        return self._names[kind]

    def _new_name(self, kind: type) -> Description | None:
        origin, arguments = _classes.split_generic(_hidden.original_class(kind))
        named: Description = {"class": _classes.path_of(origin)}
        if arguments and None not in (paths := list(map(_classes.describe_hint, arguments))):
            named["arguments"] = paths
        is_known = _classes.can_be_found(origin) or kind in self._parsed.classes
        return named if is_known else None

    def _list(self, items: Collection[Any], depth: int) -> Taken:
        if _SCALARS.issuperset(map(type, items)):
            return list(items), None
        forms, parts = self._items(items, depth)
        if parts.count(parts[0]) == len(parts):
            return forms, parts[0] and {"each": parts[0]}
        return forms, {"parts": {str(n): part for n, part in enumerate(parts) if part}}

    def _items(self, items: Collection[Any], depth: int) -> tuple[list[Any], list[Description | None]]:
        """The JSON and the description of each item."""
        if len(items) >= _encoding.BULK_ITEMS_MIN and len(kinds := set(map(type, items))) == 1:
            kind, inexact = kinds.pop(), self._converted + self._dumped
            if kind not in self._irregular and (record := record_class(kind)) and record.is_simple:
                self._irregular.add(kind)
                # The loop below explains an error, and handles cycles and fields that can't be restored.
                with contextlib.suppress(MisfitError):
                    taken = self._records(record, list(items), depth)
                    if taken and self._converted + self._dumped == inexact:
                        self._irregular.remove(kind)
                        return taken
        forms: list[Any] = []
        parts = []
        try:
            for item in items:
                form, part = self.take(item, depth)
                forms.append(form)
                parts.append(part)
        except MisfitError as error:
            error.add_step(len(forms))
            raise
        return forms, parts

    def _records(
        self, record: RecordClass, values: list[Any], depth: int
    ) -> tuple[list[Any], list[Description | None]] | None:
        """`_record` for many instances, one field at a time. None if any has more than plain fields."""
        forms = list(map(dict, map(vars, values)))
        named = self._name(record.kind)
        if named is None or depth <= 1 or not record.are_whole(forms):
            return None
        if record.is_model and any(map(operator.attrgetter("__pydantic_extra__"), values)):
            return None
        columns: dict[str, list[Description | None]] = {}
        for name in record.fields:
            column = list(map(operator.itemgetter(name), forms))
            if kinds := set(map(type, column)) - _SCALARS:
                if any(map(_hidden.is_pydantic_secret, kinds)):
                    return None
                items, columns[name] = self._items(column, depth - 1)
                for form, item in zip(forms, items, strict=True):
                    form[name] = item
        given = map(frozenset, map(given_fields, values)) if record.is_model else repeat(None, len(values))
        # Instances are alike if they have the same given fields, and their fields the same descriptions.
        traits = list(zip(given, *(map(id, column) for column in columns.values()), strict=True))
        described: dict[object, Description] = {}
        for trait, n in dict(zip(traits, range(len(values)), strict=True)).items():
            description = described[trait] = _describe_record(record, values[n], named)
            if parts := {name: column[n] for name, column in columns.items() if column[n]}:
                description["state"] = {"parts": parts}
        return forms, list(map(described.get, traits))

    def _dict(self, items: dict[Any, Any], depth: int) -> Taken:
        if not {str}.issuperset(map(type, items)):
            keys, described = self._list(items, depth)
            texts = _texts(keys)
            # Most keys can be read from their texts, and need not be stored again.
            stored = "str" if keys == texts else "int" if _are_integers(keys) else keys
            named = {"keys": [stored, described]}
            return _with_state(named, self._dict(dict(zip(texts, items.values(), strict=True)), depth))
        forms, parts = dict(items), {}
        for key, item in items.items():
            if type(item) not in _SCALARS:
                try:
                    forms[key], part = self.take(item, depth)
                except MisfitError as error:
                    error.add_step(key)
                    raise
                if part:
                    parts[key] = part
        return forms, {"parts": parts} if parts else None

    def _is_exact(self, value: Any, depth: int) -> bool:
        try:
            _Taker(self._parsed, is_strict=True).take(value, depth)
        except MisfitError:
            return False
        return True

    def _record_or_dump(self, record: RecordClass, value: Any, named: Description, depth: int) -> Taken:
        if id(value) in self._outer:
            raise MisfitError("contains itself")
        self._outer.add(id(value))
        try:
            if not record.has_hidden_keys:
                return self._record(record, value, _describe_record(record, value, named), depth)
        except MisfitError:
            # A serializer may convert the field that has no JSON, or cut a reference to an outer object.
            if not record.is_model or self._is_strict:
                raise
        finally:
            self._outer.remove(id(value))
        self._dumped += 1
        details = _details.describe_result(value, record.parsed) or {}
        return _encoding.as_received(value, _encoding.mark_array), named | {"dump": details}

    def _record(self, record: RecordClass, value: Any, named: Description, depth: int) -> Taken:
        visible, hidden = record.split(value, in_model=True)
        defaults: Collection[str] = ()
        if any(map(_hidden.is_pydantic_secret, set(map(type, visible.values())) - _SCALARS)):
            defaults = [name for name, item in visible.items() if _is_default_secret(record, name, item)]
            visible = {name: item for name, item in visible.items() if name not in defaults}
        if record.is_model and len(visible) + len(defaults) < len(record.fields):
            visible = visible | _managed_fields(record, value, visible)
        converted = self._converted
        forms, parts = self._dict(visible, depth - 1)
        if self._converted > converted:
            named["converted"] = [name for name, item in visible.items() if not self._is_exact(item, depth)]
        if hidden or defaults:
            # A replay rebuilds them from what it has restored, in which secrets can't be read.
            lost = record.lost(restore(forms, parts, record.parsed), hidden)
            harmless = _SCALARS if record.is_from_sdk else {type(None)}
            kept = {name: hidden[name] for name in lost if type(hidden[name]) in harmless}
            named |= {"hidden": True, "kept": kept, "lost": [name for name in lost if name not in kept]}
        if record.parsed.root is not None:
            return _with_state(named, (forms["root"], parts and parts["parts"]["root"]))
        return _with_state(named, (forms, parts))


def _describe_record(record: RecordClass, value: Any, named: Description) -> Description:
    description = named | {"version": record.version}
    if unset := record.unset(value):
        description["unset"] = unset
    return description


def _managed_fields(record: RecordClass, value: Any, visible: dict[str, Any]) -> dict[str, Any]:
    """The fields that an ORM has yet to load. Without them, a replay would get their defaults."""
    names = [it for it in record.fields if it not in visible and _hidden.has_own_descriptor(record.kind, it)]
    try:
        return {name: getattr(value, name) for name in names}
    except Exception as error:
        hint = "refresh it before its database session ends"
        raise Invalid(
            f"a {record.kind.__name__} can't load its field {names[0]}; {hint}", hint=hint
        ) from error


def _is_default_secret(record: RecordClass, name: str, item: Any) -> bool:
    if not _hidden.is_pydantic_secret(type(item)):
        return False
    if (field := record.fields.get(name)) is None:
        return False
    if not record.is_model or name in record.required:
        return is_same(item, field.default)
    # A factory can need the other fields.
    try:
        return is_same(item, field.info.get_default(call_default_factory=True))
    except (TypeError, ValueError):
        return False


def _with_state(named: Description, state: Taken) -> Taken:
    if state[1] is not None:
        named["state"] = state[1]
    return state[0], named


def _are_integers(keys: list[Any]) -> bool:
    return {int}.issuperset(map(type, keys)) and len(set(keys)) == len(keys)


def _texts(keys: list[Any]) -> list[str]:
    """Distinct texts for the keys of a map: as in JSON, or else numbered. Only people read them."""
    try:
        texts = list(map(_encoding.key_text, keys))
        if len(set(texts)) == len(texts):
            return texts
    except (MisfitError, Invalid):
        pass
    return [f"{n}: {key}" for n, key in enumerate(keys)]
