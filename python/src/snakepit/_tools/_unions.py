"""Selects the member of a union that fits an argument best."""

from __future__ import annotations

import dataclasses
import sys
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from snakepit._tools._conversion import Reader, checked, validator
from snakepit._tools._scalars import READERS, LenientReader, ScalarReader
from snakepit._values._misfit import MisfitError

_Members = list[tuple[Any, Reader | None]]


def reader_of(members: tuple[Any, ...], member_reader: Callable[[Any], Reader | None]) -> Reader | None:
    """The function that converts a value to one of these types; None if every value stays unchanged.

    `member_reader` returns the reader of one member.
    """
    readers: _Members = [(member, member_reader(member)) for member in members]
    # Values of these members arrive with their types, because JSON has them.
    kept = [pair for pair in readers if pair[1] is None or isinstance(pair[1], LenientReader)]
    if all(reader is None for _, reader in readers) or any(_classes(hint) is None for hint, _ in kept):
        return None
    converting = [pair for pair in readers if pair not in kept]
    return UnionReader(kept, _with_best_model(converting)) if converting else LenientUnionReader(kept, [])


class UnionReader:
    """Tries types that the value already has, then those that need a conversion, then numbers as text."""

    def __init__(self, kept: _Members, converting: list[Reader]) -> None:
        self._kept = kept
        self._converting = converting
        readers = [reader for _, reader in kept]
        self._numbers = [reader for reader in READERS.values() if reader in readers]
        self._literals = _literal_types(hint for hint, _ in kept)
        # Values of exactly these types stay unchanged.
        self._unchanged = {
            kind
            for hint, reader in kept
            if not _is_literal(hint)
            for kind in _classes(hint) or ()
            if reader is None or (isinstance(reader, ScalarReader) and kind not in reader.sources)
        }

    def __call__(self, value: Any) -> Any:
        """Convert a value. Raises MisfitError."""
        if type(value) in self._unchanged:
            return value
        fitting = [reader for hint, reader in self._kept if _fits(value, hint)]
        if None in fitting:
            return value
        first: MisfitError | None = None
        for reader in (*fitting, *self._converting, *self._numbers):
            try:
                converted = reader(value)  # type: ignore[misc]
            except MisfitError as error:
                first = first or error
            else:
                # A reader of numbers accepts any value, but only after the others have refused it.
                if converted is not value or first is None:
                    return converted
        # Values of a `Literal` are not checked.
        if first is None or isinstance(value, self._literals):
            return value
        raise first

    def keeps_all(self, values: Iterable[Any]) -> bool:
        """Whether all values have types that stay unchanged."""
        return self._unchanged.issuperset(map(type, values))


class LenientUnionReader(UnionReader, LenientReader):
    """A union whose members all have a type of JSON."""


def _with_best_model(members: _Members) -> list[Reader]:
    """The readers of all members. pydantic selects among its models.

    The first model that accepts a value may ignore fields that another one has.
    """
    readers = [reader for _, reader in members if reader is not None]
    candidates = [hint for hint, _ in members if _has_model(hint) or dataclasses.is_dataclass(hint)]
    if len(candidates) < 2 or not any(map(_has_model, candidates)):
        return readers
    union: Any = typing.Union[tuple(candidates)]  # noqa: UP007
    try:
        adapter = sys.modules["pydantic"].TypeAdapter(union)
    except Exception:
        # One of the members has a field of a type that pydantic does not know.
        return readers
    others = [reader for hint, reader in members if reader is not None and hint not in candidates]
    return [checked(union, validator(adapter.validate_python)), *others]


def _has_model(hint: Any) -> bool:
    """Whether an annotation is or contains a model or dataclass of pydantic."""
    if isinstance(hint, type) and hasattr(hint, "__pydantic_validator__"):
        return True
    return any(map(_has_model, typing.get_args(hint)))


def _fits(value: Any, hint: Any) -> bool:
    """Whether the value has the type. For a `Literal`, it must also be one of its values."""
    if not isinstance(value, _classes(hint) or ()):
        return False
    return not _is_literal(hint) or value in typing.get_args(hint)


def _is_literal(hint: Any) -> bool:
    return typing.get_origin(hint) is typing.Literal


def _literal_types(hints: Iterable[Any]) -> tuple[type, ...]:
    literals = (typing.get_args(hint) for hint in hints if _is_literal(hint))
    return tuple({type(value) for values in literals for value in values})


def _classes(hint: Any) -> tuple[type, ...] | None:
    """The classes that JSON values of an annotation can have; None if it allows any class."""
    origin = typing.get_origin(hint) or hint
    if origin is typing.Annotated:
        return _classes(typing.get_args(hint)[0])
    if _is_literal(hint):
        return _literal_types((hint,))
    if origin is float:
        return (float, int)
    if typing.is_typeddict(origin) or origin is Mapping:
        return (dict,)
    if origin is Sequence:
        return (list,)
    return (origin,) if origin in (str, int, bool, bytes, type(None), dict, list) else None
