"""Lets the arguments of a typed call arrive as the caller gave them.

They have the same JSON as in a call by name, which keeps idempotency keys working. The
client tries the worker's conversion, and adds a note to the metadata only if that would lose something,
because metadata counts when a node compares two submits.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
from collections import deque
from collections.abc import Iterator, Mapping, Set, ValuesView
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._tools import _ambiguity, _descriptions, _readers
from snakepit._tools._conversion import Reader, unchanged
from snakepit._tools._records import RecordClass, is_same, record_class
from snakepit._tools._types import Signature, Type, is_model, parse
from snakepit._values import _argument_types, _forms, _models, _tool_values
from snakepit._values._misfit import MisfitError, name_of

Encoded = tuple[WireAny, bytes | None]

# The key of the notes. No tool can have an argument of this name.
KEY: Final = f"{_argument_types.PREFIX}*"

_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
# Equal values of these types have equal JSON.
_LEAVES: Final = _SCALARS | {date, UUID}
_FLAT: Final = _LEAVES | {datetime, Decimal}
_REFUSED: Final = object()


class Parameters:
    """The readers of typed calls. They are made at first use, because most calls do not need them."""

    def __init__(self, signature: Signature, *, typed: bool = False) -> None:
        self._signature, self._typed = signature, typed
        self._strict: dict[str, Reader] = {}

    @functools.cached_property
    def types(self) -> dict[str, Type]:
        """The parameters that have other types than those of JSON."""
        types = {name: self._signature.fields[name].type for name in self._signature.parameters}
        return {name: parsed for name, parsed in types.items() if not all(map(_is_json, parsed.within()))}

    @functools.cached_property
    def _basic(self) -> dict[str, Reader]:
        # Named jobs are compared by a digest that includes the notes, so these must never change.
        return _readers.parameter_readers(self._signature, basic=True)

    def _read_strictly(self, name: str, value: Any) -> Any:
        if name not in self._strict:
            self._strict[name] = _readers.strict_reader(self.types[name], limits=True, typed=self._typed)
        return self._strict[name](value)

    def _read_sent(self, name: str, value: Any, sent: WireAny) -> Any:
        decode = functools.partial(_tool_values.decode, sent)
        try:
            return self._read_strictly(name, decode())
        except MisfitError:
            # Some classes accept only exact tables and arrays. Trying those first would change the notes.
            if not (text := _descriptions.of_argument(value, decode, self.types[name])):
                raise
        return self._read_strictly(name, _descriptions.create(self.types[name], decode(), text))

    def may_need_note(self, name: str, value: Any) -> bool:
        """Whether a call by name could lose something of an argument."""
        return type(value) not in _SCALARS and name in self.types and not _argument_types.describe(value)

    def note(self, name: str, value: Any, encoded: Encoded) -> dict[str, Any]:
        """What the worker must know about an argument. Raises MisfitError if it cannot arrive as it is."""
        sent, payload = encoded
        if payload is not None:
            return {}
        note: dict[str, Any] = {}
        if (record := _flat_models(self.types[name], value)) is not None:
            given = [model.__pydantic_fields_set__ for model in value]
            fields = record.fields.keys() - set.intersection(*given)
            unset = {
                field: [f"/{n}" for n, names in enumerate(given) if field not in names] for field in fields
            }
            return {"unset": unset} if unset else {}
        arrived: Any = _REFUSED
        with contextlib.suppress(MisfitError):
            arrived = self._basic.get(name, unchanged)(_tool_values.decode(sent))
        if _differ(value, arrived):
            by_name, arrived = arrived, self._read_sent(name, value, sent)
            _refuse_other_classes(self.types[name], value, arrived)
            if _differ(by_name, arrived):
                note["strict"] = True
        # Unset fields are sent too, because a default can be random, or changed in place.
        for path, given, got in _model_pairs(value, arrived, "", []):
            for field in got.__pydantic_fields_set__ - given.__pydantic_fields_set__:
                note.setdefault("unset", {}).setdefault(field, []).append(path)
        return note

    def readers(self, notes: str, lenient: Mapping[str, Reader], *, unsets: bool) -> dict[str, Reader]:
        """The worker's readers of the arguments with notes. Without `unsets`, `_details` unsets fields."""
        return {
            name: functools.partial(self._read, name, note, lenient.get(name, unchanged), unsets=unsets)
            for name, note in json.loads(notes).items()
            if name in self.types
        }

    def _read(self, name: str, note: dict[str, Any], lenient: Reader, value: Any, *, unsets: bool) -> Any:
        value = self._read_strictly(name, value) if note.get("strict") else lenient(value)
        if unsets and "unset" in note:
            models = {path: model for path, model, _ in _model_pairs(value, value, "", [])}
            for field, paths in note["unset"].items():
                for path in models.keys() & paths:
                    models[path].model_fields_set.discard(field)
        return value


def _is_json(parsed: Type) -> bool:
    if parsed.kind == "map":
        return parsed.origin is dict and (not parsed.inner or parsed.args[0].hint is str)
    return parsed.kind in ("any", "annotated", "alias", "union") or parsed.origin in (*_SCALARS, list)


def _refuse_other_classes(parsed: Type, value: Any, arrived: Any) -> None:
    changed = [(given, got) for given, got in _pairs(value, arrived) if _class(given) is not _class(got)]
    if changed:
        _ambiguity.refuse(parsed)
    for given, got in changed:
        # Other changes are what the annotation asks for, as with a tuple for a `Sequence`.
        if _fields(given) is not None and _fields(got) is not None:
            reason = f"has a {name_of(type(given))}, which would arrive as {name_of(type(got))}"
            raise MisfitError(reason, "name its class in the annotation")


def _class(value: Any) -> Any:
    """The class of a value. As for type checkers, an `int` is a `float`, and `Page[Cat]` is a `Page`."""
    kind = type(value)
    return float if kind is int else getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _differ(value: Any, other: Any) -> bool:
    # `==` ignores some classes and fields, and fails for arrays.
    if type(value) is type(other):
        if type(value) in _LEAVES and value == other:
            return False
        if _are_same_models(*((value, other) if type(value) is list else ([value], [other]))):
            return False
        if type(value) is list:
            return len(value) != len(other) or any(map(_differ, value, other))
    elif _class(value) is not _class(other):
        return True
    parts, others = _parts(value), _parts(other)
    if parts.keys() != others.keys():
        return True
    return (
        any(map(_differ, parts.values(), map(others.get, parts)))
        if parts
        else not _is_same_leaf(value, other)
    )


def _are_same_models(values: list[Any], others: list[Any]) -> bool:
    """Inside a model, both readers leave the classes to pydantic, so `==` is exact enough."""
    kinds: set[Any] = set(map(type, values + others))
    if len(kinds) != 1 or not is_model(kind := kinds.pop()) or kind.model_config.get("extra") == "allow":
        return False
    return is_same(list(map(vars, values)), list(map(vars, others)))


def _is_same_leaf(value: Any, other: Any) -> bool:
    if type(value) in _SCALARS and value == other:
        return True
    # An object without a form can only be in a field that is not sent.
    with contextlib.suppress(ValueError):
        return _tool_values.encode(value) == _tool_values.encode(other)
    return True


def _pairs(value: Any, other: Any) -> Iterator[tuple[Any, Any]]:
    """What two values have at each of their common places."""
    yield value, other
    parts = _parts(value)
    others = _parts(other) if parts else {}
    for key, part in parts.items():
        if key in others:
            yield from _pairs(part, others[key])


def _model_pairs(value: Any, other: Any, path: str, found: list[Any]) -> list[tuple[str, Any, Any]]:
    """Add the places where both values have models to `found`, each with its path."""
    if is_model(type(value)) and is_model(type(other)):
        found.append((path, value, other))
    parts = {key: part for key, part in _parts(value).items() if not _is_flat(part)}
    others = _parts(other) if parts else {}
    for key, part in parts.items():
        if key in others:
            _model_pairs(part, others[key], f"{path}/{key}", found)
    return found


def _flat_models(parsed: Type, values: Any) -> RecordClass | None:
    """The class of a list's models, if they certainly arrive as they are, so that no trial is needed."""
    if parsed.origin is not list or type(values) is not list or parsed.args[0].kind != "model":
        return None
    kind, record = parsed.args[0].origin, record_class(parsed.args[0].origin)
    is_usual = not _models.traits(kind) and kind.model_dump.__module__ == "pydantic.main"
    if record is None or not is_usual or not {kind}.issuperset(map(type, values)):
        return None
    if _models.is_api_model(kind) or (columns := record.columns(values)) is None:
        return None
    nested = [column for column in columns.values() if not _FLAT.issuperset(map(type, column))]
    items = itertools.chain(*(it if type(it) is list else (it,) for it in itertools.chain(*nested)))
    return record if _FLAT.issuperset(map(type, items)) else None


def _is_flat(value: Any) -> bool:
    return type(value) in _FLAT or (type(value) is list and _FLAT.issuperset(map(type, value)))


def _parts(value: Any) -> dict[Any, Any]:
    if type(value) in _LEAVES:
        return {}
    if type(value) is list:
        return dict(enumerate(value))
    if (fields := _fields(value)) is not None:
        return fields
    if isinstance(value, Mapping):
        # Keys are parts too, because JSON turns them into text.
        return dict(enumerate(value.items()))
    return (
        dict(enumerate(_forms.form(value)))
        if isinstance(value, (list, tuple, deque, Set, ValuesView))
        else {}
    )


def _fields(value: Any) -> dict[str, Any] | None:
    kind: Any = type(value)
    found = _attributes(kind)
    if found is None:
        return None
    names, is_open = found
    fields = {name: getattr(value, name, None) for name in names}
    return fields | (value.model_extra or {}) if is_open else fields


@functools.lru_cache(maxsize=1024)
def _attributes(kind: Any) -> tuple[list[str], bool] | None:
    """The fields that the instances of a class send, and whether they can have more; None if it has none."""
    parsed = parse(kind)
    if parsed.sent is None or parsed.is_named_tuple:
        return None
    return [field.attribute for field in parsed.fields if field.is_sent and field.attribute], parsed.is_open
