"""Converts the values of typed calls to the types of annotations.

The readers of calls by name pass on what they do not know. These never do, because a type checker has
promised the type.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import json
import sys
import typing
from collections import Counter, OrderedDict, abc, deque
from datetime import date, datetime
from enum import Enum
from typing import Any, Final

from snakepit._tools import _annotations, _pydantic_fields, _records
from snakepit._tools._conversion import UNIONS, Reader, checked, read_item, validator
from snakepit._tools._schemas import members
from snakepit._values import _encoding, _forms
from snakepit._values._content import Content
from snakepit._values._misfit import MisfitError, name_of

# Values of these types arrive as they are.
_PLAIN: Final = (type(None), bool, int, str, bytes, Content)
# For each annotation, the class that is created.
LISTS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
MAPS: Final[dict[Any, Any]] = {
    **{kind: kind for kind in (dict, OrderedDict, Counter)},
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}


def reader_of(hint: Any, *, limits: bool = False) -> Reader:
    """The function that converts a value to this type. Raises MisfitError if there is none.

    With `limits`, it also checks those inside `Annotated`, as tools expect for their arguments.
    """
    return _Builder(limits).reader(hint)


class _Builder:
    """Remembers the readers of classes and aliases, because these can contain themselves."""

    def __init__(self, limits: bool) -> None:
        self._limits = limits
        self._known: dict[Any, Reader] = {}

    def reader(self, hint: Any) -> Reader:
        hint = type(None) if hint in (None, typing.NoReturn, typing.Never) else hint
        kind, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
        if kind in (Any, object):
            return _unchanged
        if self._limits and kind is typing.Annotated and (adapter := _pydantic_fields.checking_adapter(hint)):
            read, check = self.reader(inner[0]), checked(inner[0], adapter.validate_python)
            return lambda value: check(read(value))
        if kind in _records.WRAPPERS:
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
        if kind in LISTS:
            return _list(LISTS[kind], self.reader(inner[0] if inner else Any))
        if kind in MAPS:
            key, item, *_ = (*inner, Any, Any)
            return _map(MAPS[kind], self.reader(key), self.reader(int if kind is Counter else item))
        if hint not in self._known:
            self._known[hint] = lambda value: self._known[hint](value)  # noqa: PLW0108
            self._known[hint] = self._named(kind, inner)
        return self._known[hint]

    def _named(self, kind: Any, inner: tuple[Any, ...]) -> Reader:
        if type(kind).__name__ == "TypeAliasType":
            return self.reader(_records.filled(kind.__value__, _records.variables_of(kind, inner)))
        if isinstance(kind, (str, typing.ForwardRef)):
            raise MisfitError(
                f"has the type {getattr(kind, '__forward_arg__', kind)}, which is not known at run time"
            )
        if not isinstance(kind, type):
            raise MisfitError(f"has the type {kind}, which is no class")
        if name_of(kind) == "numpy.ndarray" and inner:
            return _array(kind, *typing.get_args(inner[-1]))
        if _records.is_model(kind):
            return _model(kind)
        if kind in _PLAIN or not members.has_fields(kind):
            return _class(kind)
        fields = list(members.of_class(kind, {}))
        # A dataclass of pydantic checks its limits itself.
        extras = self._limits and not hasattr(kind, "__pydantic_validator__")
        hints = _records.field_types(kind, inner, extras=extras)
        readers = {
            field.name: read_item(self.reader, field.name, hints.get(field.name, Any)) for field in fields
        }
        read = _record(kind, fields, readers)
        has_code = hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
        return _unaltered(read) if has_code else read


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
    if issubclass(kind, Enum):
        return _enum(kind, convert)
    if hasattr(kind, "__struct_fields__"):
        return _unaltered(convert)
    return lambda value: _require(convert(value), kind)


def _model(kind: Any) -> Reader:
    validate: abc.Callable[..., Any] = validator(kind.model_validate)
    # A strict model would refuse its own JSON, in which dates are texts and tuples are lists.
    make = _unaltered(checked(kind, functools.partial(validate, strict=False)))
    has_computed = any(_records.computed(choice) for found in _records.within(kind) for choice in found)
    return (lambda value: make(_records.without_computed(kind, value))) if has_computed else make


def _unaltered(reader: Reader) -> Reader:
    """The same reader for a class with code of its own, which the sender has run on the value already."""

    def read(value: Any) -> Any:
        # This code may also change its input in place.
        converted = reader(copy.deepcopy(value))
        _compare(value, converted)
        return converted

    return read


def _compare(sent: Any, converted: Any) -> None:
    """Raise MisfitError if a part of the value has changed. Fields with defaults may have been added."""
    is_map = isinstance(converted, abc.Mapping)
    if isinstance(sent, dict) and is_map and all(isinstance(key, str) for key in converted):
        if lost := sent.keys() - converted.keys():
            raise MisfitError(f"would lose its field {min(lost)}", "name its exact class in the annotation")
        parts = [(key, item, converted[key]) for key, item in sent.items()]
    elif isinstance(sent, dict) and is_map and len(sent) == len(converted):
        parts = list(zip(sent, sent.values(), converted.values(), strict=True))
    elif isinstance(sent, list) and isinstance(converted, (list, tuple)) and len(sent) == len(converted):
        parts = list(zip(range(len(sent)), sent, converted, strict=True))
    elif _records.is_model(type(converted)) or dataclasses.is_dataclass(converted):
        return _compare(sent, _forms.form(converted))
    # pydantic does not convert defaults, so the sender can have 0 for a Decimal.
    elif sent is converted or is_sent_as(converted, sent) or str(sent) == str(converted):
        return None
    else:
        hint = "let its validators and __post_init__ leave valid values as they are"
        raise MisfitError("changes when its class is created again", hint)
    for key, item, other in parts:
        read_item(functools.partial(_compare, item), key, other)
    return None


def _enum(kind: type[Enum], convert: Reader) -> Reader:
    """The values of members can have types that JSON lacks, such as tuples and dates."""

    def read(value: Any) -> Any:
        try:
            return convert(value)
        except MisfitError:
            for member in kind:
                if is_sent_as(member, value):
                    return member
            raise

    return read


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
            if not isinstance(form, _PLAIN) and is_sent_as(form, value):
                return choice
        raise MisfitError(f"is none of {', '.join(map(repr, allowed))}")

    return read


def _union(choices: dict[Any, Reader]) -> Reader:
    described = [(hint, _field_names(hint), reader) for hint, reader in choices.items()]

    def read(value: Any) -> Any:
        # An exact member comes first, because another one may accept the value and lose a part of it.
        keys = set(value) if isinstance(value, dict) else False
        ordered = sorted(described, key=lambda member: member[0] is not type(value) and member[1] != keys)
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


def is_sent_as(converted: Any, value: Any) -> bool:
    """Whether an object has this JSON value."""
    with contextlib.suppress(ValueError):
        return bool(_encoding.decode_json(_encoding.encode_json(converted)) == value)
    return False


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
