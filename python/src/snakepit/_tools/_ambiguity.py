"""Finds unions in which two classes can have the same JSON, so that no reader can know the right one."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from datetime import date, time, timedelta
from decimal import Decimal
from enum import EnumType
from ipaddress import IPv4Address, IPv6Address
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from snakepit._tools._types import NO_DEFAULT, Type
from snakepit._values._misfit import MisfitError

# Each of these has texts of its own, but a `str` or a path can have them too.
_TEXTS: Final = (date, time, Decimal, UUID, IPv4Address, IPv6Address)
_SCALARS: Final = (type(None), bool, int, float, str, bytes)

# The pairs that are being compared, because types can contain themselves.
_Open = tuple[tuple[Any, Any], ...]
# A type, or a tuple with one constant.
_Form = Type | tuple[Any]


def refuse(parsed: Type) -> None:
    """Raise MisfitError if a type has such a union at any depth.

    Inside its models, pydantic decides between values such as `UUID | str`, but not between classes with
    fields: there, a wrong choice changes what a program does.
    """
    outside = set(parsed.within(skipping="model"))
    for union in (one for one in parsed.within() if one.kind == "union"):
        for pair in itertools.combinations(union.choices, 2):
            matters = union in outside or any(one.kinds & {"record", "model", "struct"} for one in pair)
            if matters and _are_confused(pair[0], pair[1], ()):
                names = " and ".join(
                    one.hint.__name__ if isinstance(one.hint, type) else str(one.hint) for one in pair
                )
                raise MisfitError(
                    f"has a union of {names}, which can look the same in JSON",
                    "use classes that differ in a Literal field",
                )


def _are_confused(one: Type, other: Type, above: _Open) -> bool:
    if one.hint == other.hint or (one, other) in above or not overlap(one, other):
        return False
    if _class(one) is not _class(other):
        # JSON has these types itself, and `Any` promises no class.
        classes = {_class(one), _class(other)}
        return Any not in classes and not classes.issubset(_SCALARS)
    return any(
        _are_confused(first, second, (*above, (one, other)))
        for left, right in _parts(one, other)
        for first, second in itertools.product(left.choices, right.choices)
    )


def _class(parsed: Type) -> Any:
    """The class of the values of a type."""
    if parsed.kind == "literal":
        return type(parsed.inner[0])
    return Any if parsed.kind in ("any", "unknown") else parsed.cls


def _parts(one: Type, other: Type) -> Iterable[tuple[Type, Type]]:
    """The types that two containers have at the same places."""
    first, second = one.sent, other.sent
    if first is None and second is None:
        is_map = one.kind == "map"
        return zip(one.args, other.args, strict=False) if is_map else itertools.product(one.args, other.args)
    if first is None or second is None:
        item = (one if first is None else other).args[-1]
        return [(field, item) for field in (first or second or {}).values()]
    return [(first[name], second[name]) for name in first if name in second]


def overlap(one: Type, other: Type, above: _Open = ()) -> bool:
    """Whether two types have some JSON in common."""
    return (one, other) in above or any(
        _forms_overlap(first, second, (*above, (one, other)))
        for first, second in itertools.product(_forms(one), _forms(other))
    )


def _forms(parsed: Type) -> Iterable[_Form]:
    """The choices of a type. Each constant is one."""
    for choice in parsed.choices:
        if choice.kind == "literal" or isinstance(choice.origin, EnumType):
            yield from ((getattr(constant, "value", constant),) for constant in choice.inner or choice.origin)
        elif choice.root is not None:
            yield from _forms(choice.root)
        else:
            yield choice


def _forms_overlap(one: _Form, other: _Form, above: _Open) -> bool:
    if isinstance(one, tuple) and isinstance(other, tuple):
        return one == other
    kinds = {_json_type(one), _json_type(other)}
    if isinstance(one, tuple) or isinstance(other, tuple):
        return Any in kinds or len(kinds) == 1
    if Any in kinds or one.hint == other.hint:
        return True
    if len(kinds) == 2:
        return str in kinds and any(
            issubclass(kind, _TEXTS) or hasattr(kind, "unicode_string") for kind in kinds
        )
    if kinds != {dict} or (one.sent is None and other.sent is None):
        # Lists and maps can be empty, so their items do not tell them apart.
        return True
    has_keys = _allows_keys(one, other) and _allows_keys(other, one)
    return has_keys and all(overlap(first, second, above) for first, second in _parts(one, other))


def _json_type(form: _Form) -> Any:
    kind = type(form[0]) if isinstance(form, tuple) else _class(form)
    if isinstance(form, Type) and (form.kind in ("list", "tuple", "array") or form.is_named_tuple):
        return list
    if isinstance(form, Type) and (form.kind == "map" or form.sent is not None):
        return dict
    if issubclass(kind, (int, float, timedelta)):
        return float
    return str if issubclass(kind, (str, PurePath)) else list if kind is tuple else kind


def _allows_keys(one: Type, other: Type) -> bool:
    """Whether `one` can have all keys that `other` always has."""
    needed = set(other.sent or ())
    if other.is_typed_dict:
        needed = {field.name for field in other.fields if field.default is NO_DEFAULT}
    return one.sent is None or one.is_open or needed <= one.sent.keys() | one.computed
