"""Creates a value from its JSON and its description, with today's versions of its classes."""

from __future__ import annotations

import contextlib
import copy
from enum import Enum
from typing import Any, Final

from snakepit._own_code import is_own
from snakepit._tools import _completion, _conforming
from snakepit._tools._conversion import reason
from snakepit._tools._exact import _classes
from snakepit._tools._exact._kinds import Kind, kind_of
from snakepit._tools._records import RecordClass, record_class
from snakepit._tools._types import ANY, Type, union_of
from snakepit._values import _table_types
from snakepit._values._encoding import BULK_ITEMS_MIN
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid

Description = dict[str, Any]

RAW_ARRAY: Final[Description] = {"class": "numpy:ndarray"}
# The keys in the description of a record that has nothing but fields which were stored exactly.
_PLAIN_RECORD: Final = frozenset(("class", "version", "unset", "state"))


def restore(form: Any, description: Description | None, parsed: Type = ANY) -> Any:
    """The value that `take` has split. Raises MisfitError if one of its classes can't take it anymore.

    If a class has moved or has no path, the annotation `parsed` supplies it.
    """
    return _Restorer().restore(form, description, (parsed,))


# An annotation, and the keys that lead from it to a part. Most values never need the part's type.
_Place = tuple[Any, ...]


class _Restorer:
    def __init__(self) -> None:
        self._found: dict[str, Any] = {}
        # By the ids of descriptions whose class doesn't depend on the place. A list's items often share one.
        self._records: dict[int, RecordClass] = {}
        # The same for standard objects that have only a plain state.
        self._kinds: dict[int, tuple[Kind, type]] = {}

    def restore(self, form: Any, description: Description | None, place: _Place) -> Any:
        if description is None:
            return form
        if "parts" in description or "each" in description:
            return self._container(form, description, place)
        try:
            if (record := self._records.get(id(description))) is not None:
                return self._record(record, form, description)
            if (found := self._kinds.get(id(description))) is not None:
                return found[0].make(found[1], form, None)
            return self._object(form, description, place)
        except MisfitError:
            raise
        except Exception as error:
            # Classes can run any code.
            name = description.get("class", "table").rpartition(":")[2]
            raise MisfitError(f"is no longer a valid {name}: {reason(error)}") from error

    def _container(self, form: Any, description: Description, place: _Place) -> Any:
        restored = form.copy()
        if "each" in description:
            if instances := self._plain_records(form, description["each"]):
                return instances
            parts = [(n, description["each"]) for n in range(len(form))]
        else:
            is_list = type(form) is list
            parts = [(int(key) if is_list else key, part) for key, part in description["parts"].items()]
            if is_list and len(parts) >= BULK_ITEMS_MIN:
                parts = self._restore_groups(restored, parts)
        for key, part in parts:
            try:
                restored[key] = self.restore(form[key], part, (*place, key))
            except MisfitError as error:
                error.add_step(key)
                raise
        return restored

    def _restore_groups(self, items: list[Any], parts: list[tuple[Any, Any]]) -> list[tuple[Any, Any]]:
        """Replace the records that share a description with many others. Returns the remaining parts."""
        groups: dict[int, list[int]] = {}
        for n, part in parts:
            groups.setdefault(id(part), []).append(n)
        remaining = dict(parts)
        for group in groups.values():
            instances = self._plain_records(list(map(items.__getitem__, group)), remaining[group[0]])
            for n, instance in zip(group, instances, strict=False):
                items[n] = instance
                del remaining[n]
        return list(remaining.items())

    def _plain_records(self, forms: list[Any], description: Description) -> list[Any]:
        """`_record` for many instances. Empty unless their class is simple, and hasn't moved or changed."""
        if len(forms) < BULK_ITEMS_MIN or "version" not in description or description.keys() - _PLAIN_RECORD:
            return []
        try:
            kind = self._find(description["class"])
            record = kind and not _is_generic(kind) and record_class(kind)
            if not record or record.version != description["version"] or not record.are_whole(forms):
                return []
            maps = list(map(dict.copy, forms))
            for name, part in description.get("state", {"parts": {}})["parts"].items():
                place = (record.parsed, name)
                for fields in maps:
                    fields[name] = self.restore(fields[name], part, place)
            return record.build_all(maps, description.get("unset", ()))
        except Exception:
            # Restoring them one by one explains the error.
            return []

    def _object(self, form: Any, description: Description, place: _Place) -> Any:
        if "table" in description:
            return _table_types.restore_table(form, description["table"])
        if description == RAW_ARRAY:
            # A decoded array is read-only.
            return form.copy()
        if "keys" in description:
            stored, described = description["keys"]
            keys = list(map({"str": str, "int": int}[stored], form)) if isinstance(stored, str) else stored
            items = self.restore(form, description.get("state"), place).values()
            return dict(zip(self.restore(keys, described, place[:1]), items, strict=True))
        kind = self._class(description, place)
        if "dump" in description:
            return _from_dump(kind, form, description["dump"])
        if "version" in description and (record := record_class(kind)) is not None:
            if kind is self._find(description["class"]) and not _is_generic(kind):
                self._records[id(description)] = record
            return self._record(record, form, description)
        state = self.restore(form, description.get("state"), place)
        detail_form, detail_description = description.get("detail", (None, None))
        detail = self.restore(detail_form, detail_description, place[:1])
        if (known := kind_of(kind)) is None:
            raise MisfitError(f"has the class {description['class']}, which can no longer be restored")
        if len(description) == 1 and kind is self._find(description["class"]):
            self._kinds[id(description)] = known, kind
        return known.make(kind, state, detail)

    def _class(self, description: Description, place: _Place) -> Any:
        path = description["class"]
        if (kind := self._find(path)) is not None:
            if "arguments" in description and (
                variant := _classes.find_hint([path, *description["arguments"]])
            ):
                return variant
            variants = _type_at(place).choices if _is_generic(kind) else ()
            return next((it.origin for it in variants if _is_variant(it.origin, kind)), kind)
        name = path.replace(":", ".").rpartition(".")[2]
        classes = [it.origin for it in _type_at(place).choices if it.sent is not None or _is_enum(it)]
        constants = (
            type(value) for it in _type_at(place).choices if it.kind == "literal" for value in it.inner
        )
        others = sorted(place[0].classes, key=_classes.path_of)
        namesakes = [it for it in (*classes, *constants, *others) if it.__name__.partition("[")[0] == name]
        if namesakes or len(classes) == 1:
            return (namesakes or classes)[0]
        hint = "keep the class importable from there, or name its new place in the return annotation"
        raise MisfitError(f"has the class {path}, which no longer exists", hint)

    def _find(self, path: str) -> Any:
        if path not in self._found:
            self._found[path] = _classes.find(path)
        return self._found[path]

    def _record(self, record: RecordClass, form: Any, description: Description) -> Any:
        state = description.get("state")
        if record.parsed.root is not None:
            fields = {"root": self.restore(form, state, (record.parsed,))}
        else:
            fields = self.restore(form, state, (record.parsed,)) if state else dict(form)
        unset = set(description.get("unset", ()))
        has_changed = description["version"] != record.version
        if has_changed:
            unset |= record.fields.keys() - fields.keys()
            fields = _migrate(record, fields)
        if "converted" in description:
            fields |= _recreate(record, fields, description["converted"])
        instance = record.build(fields, constructs=has_changed or "hidden" in description)
        if has_changed and (missing := [name for name in record.fields if not hasattr(instance, name)]):
            raise MisfitError(f"lacks the new field {missing[0]}, because {record.kind.__name__} rejects it")
        if record.is_model:
            given = record.model_fields.union(fields) - unset
            object.__setattr__(instance, "__pydantic_fields_set__", given)
        if "hidden" in description:
            for name, item in description["kept"].items():
                record.put(instance, name, item)
            record.lose(instance, description["lost"])
        return instance


def _from_dump(kind: type, form: Any, details: dict[str, Any]) -> Any:
    """A model that can't read its own dump arrives as that JSON."""
    if (record := record_class(kind)) is not None:
        with contextlib.suppress(ValueError):
            return _completion.complete_result(record.validate(copy.deepcopy(form)), details)
    return form


def _recreate(record: RecordClass, fields: dict[str, Any], names: list[str]) -> dict[str, Any]:
    """What a class makes of the JSON in some fields. If it rejects that, they keep their JSON."""
    with contextlib.suppress(MisfitError, Invalid):
        if not record.parsed.is_pydantic:
            return _conforming.conform_fields(
                record, {name: fields[name] for name in names if name in fields}
            )
        if (instance := record.construct(fields)) is not None:
            return {name: item for name, item in record.split(instance)[0].items() if name in names}
    return {}


def _migrate(record: RecordClass, fields: dict[str, Any]) -> dict[str, Any]:
    """The stored fields for a class that has changed since. Those with defaults may still be missing."""
    name, is_open = record.kind.__name__, record.parsed.is_open
    removed = set() if is_open else fields.keys() - record.fields.keys()
    added = record.required - fields.keys()
    if not is_own(record.kind.__module__):
        # Nobody can change a library's class for the sake of open jobs.
        return dict.fromkeys(added) | {key: item for key, item in fields.items() if key not in removed}
    if removed:
        raise MisfitError(
            f"would lose its field {min(removed)} as a {name}", "keep it until open jobs have ended"
        )
    if added:
        raise MisfitError(f"is not a valid {name}: it lacks {min(added)}", "give the new field a default")
    return _conforming.conform_fields(record, fields)


def _type_at(place: _Place) -> Type:
    parsed: Type = place[0]
    for key in place[1:]:
        parsed = union_of([choice.at(key) for choice in parsed.choices])
    return parsed


def _is_enum(parsed: Type) -> bool:
    return isinstance(parsed.origin, type) and issubclass(parsed.origin, Enum)


def _is_generic(kind: type) -> bool:
    return bool(getattr(kind, "__pydantic_generic_metadata__", {}).get("parameters"))


def _is_variant(kind: Any, generic: type) -> bool:
    return isinstance(kind, type) and _classes.split_generic(kind)[0] is generic
