"""Finds results that cannot be sent in a tool's return annotation, so that its author can be warned."""

from __future__ import annotations

import dataclasses
from array import array
from types import FunctionType
from typing import Any, Final

from snakepit._tools._types import Signature, Type
from snakepit._values._forms import MisfitError, has_form
from snakepit._values._library_forms import misfit

# Types that need no form.
_JSON: Final = (bool, int, float, str, bytes, bytearray, memoryview, list, tuple, dict, array, type(None))
# The worker awaits or iterates such results.
_RESOLVED: Final = ("__await__", "__next__", "__anext__")


def misfit_of(signature: Signature, *, typed: bool = False) -> MisfitError | None:
    """The error that each result of a tool would cause; None if some results can be sent."""
    if type(signature.function) is not FunctionType or hasattr(signature.function, "__wrapped__"):
        return None  # A decorator may convert the result.
    try:
        return _misfit(signature.result, (), typed)
    except Exception:
        return None  # Classes can run any code. The tool can still run.


def _misfit(parsed: Type, outer: tuple[Type, ...], typed: bool) -> MisfitError | None:
    """The error for a type inside these classes."""
    plain = parsed.plain
    if plain.kind == "union":
        errors = [_misfit(member, outer, typed) for member in plain.args]
        return errors[0] if all(errors) else None
    if plain in outer or (typed and plain.is_pydantic):
        return None
    has_fields = dataclasses.is_dataclass(plain.origin) or (
        plain.kind == "model" and not _has_own_serializer(plain.origin)
    )
    for field in plain.fields if has_fields else ():
        # In a model, metadata can convert the field.
        may_be_sent = plain.kind == "model" and (field.info.metadata or field.info.default is None)
        is_certain = field.is_sent and field.default is not None and not may_be_sent
        if is_certain and (error := _misfit(field.type, (*outer, plain), typed)):
            error.add_step(field.name)
            return error
    return misfit(plain.origin) if plain.kind == "class" and _has_no_form(plain.origin) else None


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
