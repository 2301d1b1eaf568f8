"""Lets the arguments of a typed call arrive as the caller gave them.

They have the same JSON as in a call by name, which keeps idempotency keys and older workers working. The
client tries the worker's conversion, and adds a note to the metadata only if that would lose something,
because metadata counts when a node compares two submits.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Set, ValuesView
from typing import Any, Final

from snakepit._tools import _ambiguity, _annotations, _pydantic_fields, _records, _strict_readers
from snakepit._tools._callables import parameters_of
from snakepit._tools._conversion import Reader
from snakepit._tools._tool import hints_of
from snakepit._values import _argument_types, _forms, _tool_values
from snakepit._values._misfit import MisfitError, name_of

# The key of the notes. Older workers take it for the types of an argument that no tool can have.
KEY: Final = f"{_argument_types.PREFIX}*"

_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
_JSON: Final = (*_SCALARS, list, dict, Any, object)
_REFUSED: Final = object()


class Parameters:
    """The annotations of a tool. They are read at first use, because most calls do not need them."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function
        self._strict: dict[str, Reader] = {}

    @functools.cached_property
    def _hints(self) -> dict[str, Any]:
        """The annotations that have other types than those of JSON."""
        hints = hints_of(self._function, extras=True)
        return {
            name: _pydantic_fields.annotated(parameter, hints[name])
            for name, parameter in parameters_of(self._function).items()
            if not _is_json(hints.get(name, Any))
        }

    @functools.cached_property
    def _lenient(self) -> dict[str, Reader]:
        return _annotations.parameter_readers(self._function)

    def _read_strictly(self, name: str, value: Any) -> Any:
        if name not in self._strict:
            self._strict[name] = _strict_readers.reader_of(self._hints[name], limits=True)
        return self._strict[name](value)

    def note(self, name: str, value: Any) -> dict[str, Any]:
        """What the worker must know about an argument. Raises MisfitError if it cannot arrive as it is."""
        if type(value) in _SCALARS or name not in self._hints or _argument_types.describe(value):
            return {}
        sent, payload = _tool_values.encode(value, name=f"argument {name}")
        if payload is not None:
            return {}
        note: dict[str, Any] = {}
        arrived: Any = _REFUSED
        with contextlib.suppress(MisfitError):
            arrived = self._lenient.get(name, lambda plain: plain)(_tool_values.decode(sent))
        if _differ(value, arrived):
            by_name, arrived = arrived, self._read_strictly(name, _tool_values.decode(sent))
            _refuse_other_classes(self._hints[name], value, arrived)
            if _differ(by_name, arrived):
                note["strict"] = True
        # Unset fields are sent too, because a default can be random, or changed in place.
        for path, given, got in _pairs(value, arrived):
            if _records.is_model(type(given)) and _records.is_model(type(got)):
                for field in sorted(got.model_fields_set - given.model_fields_set):
                    note.setdefault("unset", {}).setdefault(field, []).append(path)
        return note

    def readers(self, notes: str) -> dict[str, Reader]:
        """The worker's readers of the arguments that have notes."""
        found = json.loads(notes).items()
        return {
            name: functools.partial(self._read, name, note) for name, note in found if name in self._hints
        }

    def _read(self, name: str, note: dict[str, Any], value: Any) -> Any:
        if note.get("strict"):
            value = self._read_strictly(name, value)
        elif name in self._lenient:
            value = self._lenient[name](value)
        models = {path: part for path, part, _ in _pairs(value, value) if _records.is_model(type(part))}
        for field, paths in note.get("unset", {}).items():
            for path in models.keys() & paths:
                models[path].model_fields_set.discard(field)
        return value


def _is_json(hint: Any) -> bool:
    parts = (_records.split(choice) for found in _records.within(hint) for choice in found)
    return all(kind in _JSON and (kind is not dict or inner[:1] in ((), (str,))) for kind, inner in parts)


def _refuse_other_classes(hint: Any, value: Any, arrived: Any) -> None:
    changed = [(given, got) for _, given, got in _pairs(value, arrived) if _class(given) is not _class(got)]
    if changed:
        _ambiguity.refuse(hint)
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
    for _, first, second in _pairs(value, other):
        if _class(first) is not _class(second):
            return True
        parts = _parts(first)
        if parts.keys() != _parts(second).keys() or not (parts or _is_same_leaf(first, second)):
            return True
    return False


def _is_same_leaf(value: Any, other: Any) -> bool:
    if type(value) in _SCALARS and value == other:
        return True
    # An object without a form can only be in a field that is not sent.
    with contextlib.suppress(ValueError):
        return _tool_values.encode(value) == _tool_values.encode(other)
    return True


def _pairs(value: Any, other: Any, path: str = "") -> Iterator[tuple[str, Any, Any]]:
    """The places that both values have, and what each has there."""
    yield path, value, other
    others = _parts(other)
    for key, part in _parts(value).items():
        if key in others:
            yield from _pairs(part, others[key], f"{path}/{key}")


def _parts(value: Any) -> dict[Any, Any]:
    if type(value) in _SCALARS:
        return {}
    if isinstance(value, Mapping):
        # Keys are parts too, because JSON turns them into text.
        return dict(enumerate(value.items()))
    if isinstance(value, (list, tuple, deque, Set, ValuesView)):
        return dict(enumerate(_forms.form(value)))
    return _fields(value) or {}


def _fields(value: Any) -> dict[str, Any] | None:
    kind = type(value)
    if _records.is_model(kind):
        sent = {name: getattr(value, name, None) for name in _records.fields_of(kind) or ()}
        return {**sent, **(value.model_extra or {})}
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [field.name for field in kind.__attrs_attrs__]
    elif hasattr(kind, "__struct_fields__"):
        names = kind.__struct_fields__
    else:
        return None
    return {name: getattr(value, name, None) for name in names}
