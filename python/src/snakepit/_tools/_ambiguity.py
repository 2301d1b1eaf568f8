"""Finds unions in which two classes can have the same JSON, so that no reader can know the right one."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import EnumType
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final, Literal
from uuid import UUID

from snakepit._tools import _records
from snakepit._tools._records import choices, fields_of, split
from snakepit._tools._schemas import members
from snakepit._tools._strict_readers import LISTS, MAPS
from snakepit._values._misfit import MisfitError, name_of

# Each of these has texts of its own, but a `str` or a path can have them too.
_TEXTS: Final = (date, time, Decimal, UUID, IPv4Address, IPv6Address)
_SCALARS: Final = (type(None), bool, int, float, str, bytes)

# The pairs that are being compared, because types can contain themselves.
_Open = tuple[tuple[Any, Any], ...]


def refuse(hint: Any) -> None:
    """Raise MisfitError if an annotation has such a union at any depth."""
    for found in _records.within(hint):
        for pair in itertools.combinations(found, 2):
            if _are_confused(pair[0], pair[1], ()):
                names = " and ".join(one.__name__ if isinstance(one, type) else str(one) for one in pair)
                raise MisfitError(
                    f"has a union of {names}, which can look the same in JSON",
                    "use classes that differ in a Literal field",
                )


def _are_confused(one: Any, other: Any, above: _Open) -> bool:
    if one == other or (one, other) in above or not overlap(one, other):
        return False
    if _class(one) is not _class(other):
        # JSON has these types itself, and `Any` promises no class.
        classes = {_class(one), _class(other)}
        return Any not in classes and not classes.issubset(_SCALARS)
    return any(
        _are_confused(first, second, (*above, (one, other)))
        for parts in _parts(one, other)
        for first, second in itertools.product(*map(choices, parts))
    )


def _class(hint: Any) -> Any:
    """The class of the values of an annotation."""
    kind, inner = split(hint)
    if kind is Literal:
        return type(inner[0])
    if kind is object or not isinstance(kind, type):
        return Any
    return dict if members.is_typed_dict(kind) else LISTS.get(kind) or MAPS.get(kind) or kind


def _parts(one: Any, other: Any) -> Iterable[tuple[Any, Any]]:
    """The types that two containers have at the same places."""
    first, second = fields_of(one), fields_of(other)
    if first is None and second is None:
        if split(one)[0] in MAPS:
            return zip(split(one)[1] or (Any, Any), split(other)[1] or (Any, Any), strict=False)
        return itertools.product(_items(one), _items(other)) if split(one)[0] in LISTS else ()
    if first is None or second is None:
        item = _items(one if first is None else other)[-1]
        return [(field, item) for field in (first or second or {}).values()]
    return [(first[name], second[name]) for name in first if name in second]


def _items(hint: Any) -> list[Any]:
    return [item for item in split(hint)[1] if item is not ...] or [Any]


def overlap(one: Any, other: Any, above: _Open = ()) -> bool:
    """Whether two annotations have some JSON in common."""
    return (one, other) in above or any(
        _choices_overlap(first, second, (*above, (one, other)))
        for first, second in itertools.product(_forms(one), _forms(other))
    )


def _forms(hint: Any) -> Iterable[Any]:
    """The choices of an annotation. Each constant is one, as a tuple with its value."""
    for choice in choices(hint):
        kind, inner = split(choice)
        if kind is Literal or isinstance(kind, EnumType):
            yield from ((getattr(constant, "value", constant),) for constant in inner or choice)
        elif getattr(kind, "__pydantic_root_model__", False):
            yield from _forms(kind.model_fields["root"].annotation)
        else:
            yield choice


def _choices_overlap(one: Any, other: Any, above: _Open) -> bool:
    if one == other or (isinstance(one, tuple) and isinstance(other, tuple)):
        return bool(one == other)
    kinds = {_json_type(one), _json_type(other)}
    if Any in kinds:
        return True
    if len(kinds) == 2:
        is_constant = isinstance(one, tuple) or isinstance(other, tuple)
        has_text = any(issubclass(kind, _TEXTS) or hasattr(kind, "unicode_string") for kind in kinds)
        return str in kinds and has_text and not is_constant
    if kinds != {dict} or (fields_of(one) is None and fields_of(other) is None):
        # Lists and maps can be empty, so their items do not tell them apart.
        return True
    has_keys = _allows_keys(one, other) and _allows_keys(other, one)
    return has_keys and all(overlap(first, second, above) for first, second in _parts(one, other))


def _json_type(hint: Any) -> Any:
    kind = type(hint[0]) if isinstance(hint, tuple) else _class(hint)
    if kind in LISTS or members.is_named_tuple(kind) or name_of(kind) == "numpy.ndarray":
        return list
    if kind in MAPS or fields_of(hint) is not None:
        return dict
    if issubclass(kind, (int, float, timedelta)):
        return float
    return str if issubclass(kind, (str, PurePath)) else kind


def _allows_keys(one: Any, other: Any) -> bool:
    """Whether `one` can have all keys that `other` always has."""
    allowed, needed, kind = fields_of(one), set(fields_of(other) or ()), split(other)[0]
    if members.is_typed_dict(kind):
        needed = {key.name for key in members.of_class(kind, {}) if key.default is members.NO_DEFAULT}
    return allowed is None or _records.is_open(one) or needed <= allowed.keys() | _records.computed(one)
