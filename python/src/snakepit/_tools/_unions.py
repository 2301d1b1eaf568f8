"""Selects the member of a union that fits a value best."""

from __future__ import annotations

import dataclasses
import functools
import sys
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime
from typing import Any

from snakepit._tools._conversion import Reader, unchanged
from snakepit._tools._sameness import is_sent_as
from snakepit._tools._scalars import READERS, LenientReader, ScalarReader
from snakepit._tools._schemas.checks import Check, check_of
from snakepit._tools._types import Field, Type, parse
from snakepit._values._misfit import MisfitError

_Members = list[tuple[Type, Reader | None]]
# Makes a reader from a union and its `TypeAdapter` of pydantic.
_Validated = Callable[[Type, Any], Reader]


def strict_reader(members: _Members) -> Reader:
    """The reader that returns the member which loses nothing of a value."""
    # The reader of `datetime` also accepts the text of a date.
    if any(one.plain.hint is datetime for one, _ in members):
        members = sorted(members, key=lambda member: member[0].plain.hint is not date)
    described = [(one.plain.hint, one.plain.sent, reader or unchanged) for one, reader in members]

    def read(value: Any) -> Any:
        # An exact member comes first, because another one may accept the value and lose a part of it.
        keys = value.keys() if isinstance(value, dict) else False
        ordered = sorted(
            described, key=lambda one: one[0] is not type(value) and (one[1] is None or one[1].keys() != keys)
        )
        misfits, fitting = [], []
        for hint, _, reader in ordered:
            try:
                if hint is type(value):
                    return reader(value)
                fitting.append(reader(value))
            except MisfitError as error:
                misfits.append(error)
        if not fitting:
            raise max(misfits, key=lambda error: len(error.steps))
        # Models also accept the JSON of other classes, for example "1" for a number.
        return fitting[0] if len(fitting) == 1 else max(fitting, key=lambda one: is_sent_as(one, value))

    return read


def checking_reader(members: _Members, validated: _Validated, *, typed: bool) -> Reader | None:
    """The reader for a validated argument; None if every value stays unchanged."""
    if all(reader is None or isinstance(reader, ScalarReader) for _, reader in members):
        return lenient_reader(members, validated)
    others = [reader for member, reader in members if member.hint is not type(None)]
    if len(others) == 1 and (only := others[0]) is not None:
        return lambda value: None if value is None else only(value)
    return _CheckingReader(members, validated, typed=typed)


class _CheckingReader:
    """Of the members whose schemas allow a value, prefers one that keeps it, then a lossless one."""

    def __init__(self, members: _Members, validated: _Validated, *, typed: bool) -> None:
        numbers = list(READERS.values())

        def rank(pair: tuple[Type, Reader | None]) -> int:
            return numbers.index(pair[1]) if pair[1] in numbers else -1

        self._members, self._validated, self._typed = sorted(members, key=rank), validated, typed
        self._readers: dict[tuple[int, ...], list[Reader]] = {}

    @functools.cached_property
    def _checks(self) -> list[Check]:
        return [check_of(Field("", member, member), typed=self._typed) for member, _ in self._members]

    def __call__(self, value: Any) -> Any:
        for member, reader in self._members if hasattr(value, "shape") else ():
            # Arrays and tables already have their classes, and would also pass for lists.
            if isinstance(origin := member.plain.origin, type) and isinstance(value, origin):
                return (reader or unchanged)(value)
        fitting = tuple(n for n, check in enumerate(self._checks) if check.accepts(value))
        for _, reader in (self._members[n] for n in fitting):
            if reader is None or (isinstance(reader, LenientReader) and reader(value) is value):
                return value
        if fitting not in self._readers:
            members = [self._members[n] for n in fitting] or self._members
            maps = [pair for pair in members if pair[0].plain.is_typed_dict]
            others = _with_best_model([pair for pair in members if pair not in maps], self._validated)
            self._readers[fitting] = [*(reader or unchanged for _, reader in maps), *others]
        return _first_lossless(self._readers[fitting], value)


def _first_lossless(readers: list[Reader], value: Any) -> Any:
    """The first result that has this very JSON, or else the first result."""
    results, misfits = [], []
    for reader in readers:
        try:
            results.append(reader(value))
        except MisfitError as error:
            misfits.append(error)
        else:
            if len(readers) == 1 or is_sent_as(results[-1], value):
                return results[-1]
    if not results:
        raise misfits[0]
    return results[0]


def lenient_reader(members: _Members, validated: _Validated) -> Reader | None:
    """The reader for a union of scalars, and for any union in 0.10.0; None if every value stays unchanged."""
    # Values of these members arrive with their types, because JSON has them.
    kept = [pair for pair in members if pair[1] is None or isinstance(pair[1], LenientReader)]
    if all(reader is None for _, reader in members) or any(_classes(member) is None for member, _ in kept):
        return None
    converting = [pair for pair in members if pair not in kept]
    return (
        UnionReader(kept, _with_best_model(converting, validated))
        if converting
        else LenientUnionReader(kept, [])
    )


class UnionReader:
    """Tries types that the value already has, then those that need a conversion, then numbers as text."""

    def __init__(self, kept: _Members, converting: list[Reader]) -> None:
        self._kept = kept
        self._converting = converting
        readers = [reader for _, reader in kept]
        self._numbers = [reader for reader in READERS.values() if reader in readers]
        self._literals = tuple(
            {type(value) for member, _ in kept if member.kind == "literal" for value in member.inner}
        )
        # Values of exactly these types stay unchanged.
        self._unchanged = {
            kind
            for member, reader in kept
            if member.kind != "literal"
            for kind in _classes(member) or ()
            if reader is None or (isinstance(reader, ScalarReader) and kind not in reader.sources)
        }

    def __call__(self, value: Any) -> Any:
        """Convert a value. Raises MisfitError."""
        if type(value) in self._unchanged:
            return value
        fitting = [reader for member, reader in self._kept if _fits(value, member)]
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


def _with_best_model(members: _Members, validated: _Validated) -> list[Reader]:
    """The readers of all members. pydantic selects among its models.

    The first model that accepts a value may ignore fields that another one has.
    """
    readers = [reader for _, reader in members if reader is not None]
    candidates = [one for one, _ in members if _has_model(one) or dataclasses.is_dataclass(one.hint)]
    if len(candidates) < 2 or not any(map(_has_model, candidates)):
        return readers
    union: Any = typing.Union[tuple(one.hint for one in candidates)]  # noqa: UP007
    try:
        adapter = sys.modules["pydantic"].TypeAdapter(union)
    except Exception:
        # One of the members has a field of a type that pydantic does not know.
        return readers
    others = [reader for member, reader in members if reader is not None and member not in candidates]
    return [validated(parse(union), adapter), *others]


def _has_model(parsed: Type) -> bool:
    """Whether a type is a model or dataclass of pydantic, or has one in its brackets."""
    return parsed.is_pydantic or any(map(_has_model, parsed.args or map(parse, parsed.inner)))


def _fits(value: Any, member: Type) -> bool:
    """Whether the value has the type. For a `Literal`, it must also be one of its values."""
    return isinstance(value, _classes(member) or ()) and (member.kind != "literal" or value in member.inner)


def _classes(parsed: Type) -> tuple[type, ...] | None:
    """The classes that JSON values of a type can have; None if it allows any class."""
    if parsed.kind == "annotated":
        return _classes(parsed.args[0])
    if parsed.kind == "literal":
        return tuple({type(value) for value in parsed.inner})
    if parsed.origin is float:
        return (float, int)
    is_container = typing.is_typeddict(parsed.origin) or parsed.origin in (Mapping, Sequence, dict, list)
    return (parsed.cls,) if is_container or parsed.origin in (str, int, bool, bytes, type(None)) else None
