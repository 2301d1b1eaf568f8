"""Decides whether a step's result that doesn't fit its return type is too dangerous to pass on.

A value of another type usually fails where it is used. A violated constraint, or text in place of a `bool`,
would go unnoticed. The objects of model SDKs are exempt, because providers often violate their types.
"""

from __future__ import annotations

import contextlib
from enum import Enum
from typing import Any, Final

from snakepit._tools._conforming import reader_of
from snakepit._tools._types import Type
from snakepit._values import _encoding, _forms, _snapshots, _tool_values
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid

# How pydantic's error types end if a value has the wrong shape.
_WRONG_SHAPE: Final = ("missing", "_type", "_parsing", "int_from_float", "is_instance_of", "tag_not_found")


def find_violation(parsed: Type, value: Any) -> MisfitError | None:
    """The error for a violated constraint at any depth, even behind a harmless misfit."""
    if _snapshots.is_from_sdk(type(value)):
        return None
    try:
        plain = _tool_values.decode(*_tool_values.encode(value, hook=_encoding.mark_array))
    except Invalid:
        return None
    violations = []
    for choice in parsed.choices:
        try:
            reader = reader_of(choice)
        except MisfitError:
            return None
        try:
            reader(plain)
        except MisfitError as error:
            if choice.origin is bool or (value is not None and _is_enumeration(choice)):
                violations.append(error)
            elif _has_shape(choice, plain):
                if (violation := _find_inside(choice, value, error)) is None:
                    return None
                violations.append(violation)
        else:
            return None
    return violations[0] if violations else None


def _find_inside(parsed: Type, value: Any, error: MisfitError) -> MisfitError | None:
    is_class = parsed.kind in ("model", "record", "struct")
    if is_class and parsed.origin in type(value).__mro__[1:]:
        # A subclass has its own rules.
        return None
    if is_class and not error.steps and _is_refusal(error.__cause__, value):
        return error
    for key, part in _parts(value).items():
        place = str(key) if parsed.kind == "map" else key
        if (violation := find_violation(parsed.at(place), part)) is not None:
            violation.add_step(place)
            return violation
    return None


def _is_enumeration(parsed: Type) -> bool:
    return parsed.kind == "literal" or (parsed.kind == "class" and issubclass(parsed.origin, Enum))


def _has_shape(parsed: Type, plain: Any) -> bool:
    if parsed.kind in ("list", "tuple") or parsed.is_named_tuple:
        return isinstance(plain, list)
    is_map = parsed.kind in ("map", "model", "record", "struct")
    return parsed.root is not None or (is_map and isinstance(plain, dict))


def _is_refusal(cause: BaseException | None, value: Any) -> bool:
    """Whether a class's own validation has rejected a value of the right shape."""
    if not callable(errors := getattr(cause, "errors", None)):
        return cause is not None and not isinstance(cause, TypeError)
    return any(not it["type"].endswith(_WRONG_SHAPE) and not _is_in_sdk(value, it["loc"]) for it in errors())


def _is_in_sdk(value: Any, path: tuple[Any, ...]) -> bool:
    for key in path:
        # pydantic's paths also name the members of unions.
        value = _parts(value).get(key, value)
        if _snapshots.is_from_sdk(type(value)):
            return True
    return False


def _parts(value: Any) -> dict[Any, Any]:
    """The items or fields of a value, as the objects that they are."""
    if isinstance(value, str | bytes):
        return {}
    form = None
    with contextlib.suppress(MisfitError):
        form = _forms.form(value)
    if isinstance(form, list):
        return dict(enumerate(form))
    if not isinstance(form, dict):
        return {}
    fields = vars(value) if hasattr(value, "__pydantic_root_model__") else {}
    return {key: fields.get(key, part) for key, part in form.items()}
