"""Finds results that cannot be sent in a tool's return annotation, so that its author can be warned."""

from __future__ import annotations

import dataclasses
import typing
from array import array
from collections.abc import Callable, Iterator
from types import FunctionType
from typing import Any, Final

from snakepit._tools._conversion import UNIONS
from snakepit._values._forms import MisfitError, has_form
from snakepit._values._library_forms import misfit

# Types that need no form.
_JSON: Final = (bool, int, float, str, bytes, bytearray, memoryview, list, tuple, dict, array, type(None))
# The worker awaits or iterates such results.
_RESOLVED: Final = ("__await__", "__next__", "__anext__")


def misfit_of(function: Callable[..., Any]) -> MisfitError | None:
    """The error that each result of a tool would cause; None if some results can be sent."""
    if type(function) is not FunctionType or hasattr(function, "__wrapped__"):
        return None  # A decorator may convert the result.
    try:
        return _misfit(typing.get_type_hints(function).get("return"), ())
    except Exception:
        return None  # For example, an annotation has an unknown name. The tool can still run.


def _misfit(hint: Any, outer: tuple[type, ...]) -> MisfitError | None:
    """The error for an annotation inside these classes."""
    kind, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
    if kind in UNIONS:
        errors = [_misfit(member, outer) for member in inner]
        return errors[0] if all(errors) else None
    if not isinstance(kind, type) or kind in outer:
        return None
    for name, field in _fields(kind):
        if error := _misfit(field, (*outer, kind)):
            error.add_step(name)
            return error
    return misfit(kind) if _has_no_form(kind) else None


def _fields(kind: Any) -> Iterator[tuple[str, Any]]:
    """The fields that each instance of a dataclass or pydantic model has in its form, and their types."""
    if dataclasses.is_dataclass(kind):
        hints = typing.get_type_hints(kind)
        required = (field.name for field in dataclasses.fields(kind) if field.default is not None)
        yield from ((name, hints[name]) for name in required)
    elif hasattr(kind, "model_fields") and not _has_own_serializer(kind):
        for name, field in kind.model_fields.items():
            # Metadata can convert the field.
            if not field.exclude and not field.metadata and field.default is not None:
                yield name, field.annotation


def _has_own_serializer(model: Any) -> bool:
    decorators = model.__pydantic_decorators__
    return bool(
        decorators.field_serializers
        or decorators.model_serializers
        or not model.model_dump.__module__.startswith("pydantic")
    )


def _has_no_form(kind: type) -> bool:
    """Whether it is certain that instances have no form. Those of a subclass may have one."""
    if type(kind) is not type or kind is object or any(hasattr(kind, name) for name in _RESOLVED):
        return False
    if hasattr(kind, "__get_pydantic_core_schema__") and not hasattr(kind, "get_secret_value"):
        return False  # For example, a value that is annotated as `PastDate` is a `date`.
    kinds = [kind]
    for candidate in kinds:
        if issubclass(candidate, _JSON) or has_form(candidate):
            return False
        kinds += type.__subclasses__(candidate)
    return True
