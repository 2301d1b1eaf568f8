"""Converts results to the types of annotations.

The readers of arguments pass on what they do not know. These never do, because a type checker has promised
the type to the caller.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
import json
import sys
import typing
from collections import Counter, OrderedDict, abc, deque
from collections.abc import Mapping
from datetime import date, datetime
from enum import Enum
from typing import Any, Final, TypeVar

from snakepit._tools import _annotations
from snakepit._tools._conversion import UNIONS, Reader, checked, read_item
from snakepit._tools._schemas import members
from snakepit._tools._tool import hints_of
from snakepit._values._content import Content
from snakepit._values._misfit import MisfitError, name_of

# Values of these types arrive as they are.
_PLAIN: Final = (type(None), bool, int, str, bytes, Content)
_WRAPPERS: Final = (typing.Annotated, typing.Required, typing.NotRequired, typing.Final)
# For each annotation, the class that is created.
_LISTS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_MAPS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (dict, OrderedDict, Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}


def reader_of(hint: Any) -> Reader:
    """The function that converts a value to this type. Raises MisfitError if there is none."""
    return _Builder().reader(hint)


class _Builder:
    """Remembers the readers of classes and aliases, because these can contain themselves."""

    def __init__(self) -> None:
        self._known: dict[Any, Reader] = {}

    def reader(self, hint: Any) -> Reader:
        hint = type(None) if hint in (None, typing.NoReturn, typing.Never) else hint
        kind, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
        if kind in (Any, object):
            return _unchanged
        if kind in _WRAPPERS:
            return self.reader(inner[0] if inner else Any)
        if isinstance(kind, typing.NewType):
            return self.reader(kind.__supertype__)
        if kind is typing.Literal:
            return _literal(inner)
        if kind in UNIONS:
            choices = {member: self.reader(member) for member in inner}
            if date in choices and datetime in choices:
                # Each of their readers accepts some texts of the other type.
                del choices[date]
                choices = {date: checked(date, date.fromisoformat), **choices}
            return _union(choices)
        if kind is tuple and inner and ... not in inner:
            return _tuple([self.reader(item) for item in inner])
        if kind in _LISTS:
            return _list(_LISTS[kind], self.reader(inner[0] if inner else Any))
        if kind in _MAPS:
            key, item, *_ = (*inner, Any, Any)
            return _map(_MAPS[kind], self.reader(key), self.reader(int if kind is Counter else item))
        if hint not in self._known:
            self._known[hint] = lambda value: self._known[hint](value)  # noqa: PLW0108
            self._known[hint] = self._named(kind, inner)
        return self._known[hint]

    def _named(self, kind: Any, inner: tuple[Any, ...]) -> Reader:
        if type(kind).__name__ == "TypeAliasType":
            return self.reader(_filled(kind.__value__, _variables(kind, inner)))
        if isinstance(kind, (str, typing.ForwardRef)):
            raise MisfitError(
                f"has the type {getattr(kind, '__forward_arg__', kind)}, which is not known at run time"
            )
        if not isinstance(kind, type):
            raise MisfitError(f"has the type {kind}, which is no class")
        if name_of(kind) == "numpy.ndarray" and inner:
            return _array(kind, *typing.get_args(inner[-1]))
        if kind in _PLAIN or not members.has_fields(kind):
            return _class(kind)
        fields, hints = list(members.of_class(kind, {})), _field_types(kind, inner)
        readers = {
            field.name: read_item(self.reader, field.name, hints.get(field.name, Any)) for field in fields
        }
        return _record(kind, fields, readers)


def _field_types(kind: type, inner: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class and its bases. Each base has its own type variables."""
    variables, own = _variables(kind, inner), inspect.get_annotations(kind)
    found: dict[str, Any] = {}
    for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
        parent = typing.get_origin(base) or base
        if isinstance(parent, type) and members.has_fields(parent):
            found |= _field_types(parent, typing.get_args(_filled(base, variables)))
    return found | {name: _filled(hint, variables) for name, hint in hints_of(kind).items() if name in own}


def _variables(kind: Any, inner: tuple[Any, ...]) -> dict[Any, Any]:
    return dict(zip(getattr(kind, "__parameters__", ()), inner or itertools.repeat(Any), strict=False))


def _filled(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """An annotation with types in place of its type variables."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    free = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) else ()
    return hint[tuple(variables.get(variable, variable) for variable in free)] if free else hint


def _unchanged(value: Any) -> Any:
    return value


def _require(value: Any, kind: type, *others: type) -> Any:
    if not isinstance(value, (kind, *others)):
        raise MisfitError(f"is of type {name_of(type(value))}, not {name_of(kind)}")
    return value


def _class(kind: type) -> Reader:
    if kind in _PLAIN:
        return lambda value: _require(value, kind)
    if kind is float:
        to_float = checked(float, float)
        return lambda value: value if type(value) is float else to_float(_require(value, float, int))
    convert = _annotations.reader_of(kind)
    if convert is None:
        raise MisfitError(f"has the type {name_of(kind)}, which cannot be created from JSON")
    return lambda value: _require(convert(value), kind)


def _array(kind: type, dtype: Any = Any) -> Reader:
    """An array inside another value arrives as a list, which has lost its dtype."""
    read, numpy = _class(kind), sys.modules["numpy"]
    if dtype not in numpy.sctypeDict.values():
        return read

    def cast(array: Any) -> Any:
        typed = array.astype(dtype, copy=False)
        if typed is not array and typed.dtype.kind in "biu" and not numpy.array_equal(typed, array):
            raise ValueError("a value would change")
        return typed

    convert = checked(dtype, cast)
    return lambda value: convert(read(value))


def _literal(allowed: tuple[Any, ...]) -> Reader:
    def read(value: Any) -> Any:
        for choice in allowed:
            form = choice.value if isinstance(choice, Enum) else choice
            if type(form) is type(value) and form == value:
                return choice
        raise MisfitError(f"is none of {', '.join(map(repr, allowed))}")

    return read


def _union(choices: dict[Any, Reader]) -> Reader:
    described = [(hint, _field_names(hint), reader) for hint, reader in choices.items()]

    def read(value: Any) -> Any:
        # An exact member comes first, because another one may accept the value and lose a part of it.
        keys = set(value) if isinstance(value, dict) else False
        ordered = sorted(described, key=lambda member: member[0] is not type(value) and member[1] != keys)
        misfits = []
        for _, _, reader in ordered:
            try:
                return reader(value)
            except MisfitError as error:
                misfits.append(error)
        raise max(misfits, key=lambda error: len(error.steps))

    return read


def _field_names(hint: Any) -> set[str] | None:
    kind = typing.get_origin(hint) or hint
    if isinstance(kind, type) and members.has_fields(kind):
        return {field.name for field in members.of_class(kind, {})}
    names = getattr(kind, "model_fields", None) or getattr(kind, "__struct_encode_fields__", None)
    return None if names is None else set(names)


def _tuple(readers: list[Reader]) -> Reader:
    def read(value: Any) -> Any:
        if len(_require(value, list)) != len(readers):
            raise MisfitError(f"has {len(value)} items, not {len(readers)}")
        return tuple(read_item(readers[n], n, item) for n, item in enumerate(value))

    return read


def _list(kind: type, reader: Reader) -> Reader:
    make = checked(kind, kind)
    return lambda value: make([read_item(reader, n, item) for n, item in enumerate(_require(value, list))])


def _map(kind: type, key_reader: Reader, reader: Reader) -> Reader:
    def read_key(text: str) -> Any:
        try:
            return key_reader(text)
        except MisfitError:
            # Numbers, truth values and None have become text.
            with contextlib.suppress(ValueError):
                return key_reader(json.loads(text))
            raise

    def read(value: Any) -> Any:
        pairs = _require(value, dict).items()
        return kind({read_item(read_key, key, key): read_item(reader, key, item) for key, item in pairs})

    return read


def _record(kind: Any, fields: list[members.Member], readers: dict[str, Reader]) -> Reader:
    """The reader of a class with fields."""
    if members.is_named_tuple(kind):
        read_items = _tuple(list(readers.values()))
        return lambda value: kind._make(read_items(value))
    required = {field.name for field in fields if field.default is members.NO_DEFAULT}
    ignored = {field.name for field in fields if field.is_ignored}
    aliases = {field.name: field.alias for field in getattr(kind, "__attrs_attrs__", ())}

    def create(items: dict[str, Any]) -> Any:
        record = kind(
            **{aliases.get(name, name): item for name, item in items.items() if name not in ignored}
        )
        # The constructor may change fields, and it has done so in the tool already.
        for name, item in items.items():
            object.__setattr__(record, name, item)
        return record

    make = _unchanged if members.is_typed_dict(kind) else checked(kind, create)

    def read(value: Any) -> Any:
        if missing := required - _require(value, dict).keys():
            raise MisfitError(f"is not a valid {kind.__name__}: it lacks {', '.join(sorted(missing))}")
        return make({name: read_item(readers.get(name), name, item) for name, item in value.items()})

    return read
