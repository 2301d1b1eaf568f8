"""The named parts of a value: parameters of a function, and fields of a class."""

from __future__ import annotations

import dataclasses
import inspect
import typing
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from snakepit._tools import _pydantic_fields
from snakepit._tools._conversion import UNIONS
from snakepit._tools._tool import hints_of

NO_DEFAULT: Final = inspect.Parameter.empty
# A default that a function creates. It can be different in each call.
COMPUTED: Final = object()


@dataclass(frozen=True, slots=True)
class Member:
    """A parameter or field. Without a default, it is required. The worker drops one that `is_ignored`."""

    name: str
    hint: Any
    default: Any
    description: str
    is_ignored: bool = False


def of_parameter(parameter: inspect.Parameter, hint: Any, text: str = "") -> Member:
    """A parameter with this annotation. `text` is from the docstring, and counts if there is no other."""
    hint = _pydantic_fields.annotated(parameter, hint)
    default = parameter.default
    if (field := _pydantic_fields.field_with_default(parameter, hint)) is not None:
        default = NO_DEFAULT if field.is_required() else COMPUTED if field.default_factory else field.default
    members = typing.get_args(hint) if typing.get_origin(hint) in UNIONS else ()
    texts = [
        _pydantic_fields.description_of(member) for member in (hint, *members) if member is not type(None)
    ]
    # In `Annotated[int, "How many"] | None`, the text of the member is that of the parameter.
    return Member(parameter.name, hint, default, texts[0] or (texts[1] if len(texts) == 2 else "") or text)


def of_class(kind: Any, texts: dict[str, str]) -> Iterator[Member]:
    """The fields of a class for which `has_fields` is true."""
    hints = hints_of(kind, extras=True)
    for name, default, is_ignored in _fields_of(kind, hints):
        parameter = inspect.Parameter("field", inspect.Parameter.KEYWORD_ONLY, default=default)
        member = of_parameter(parameter, hints.get(name, Any), texts.get(name, ""))
        # The key of a TypedDict can be any text, but the name of a parameter cannot.
        yield dataclasses.replace(member, name=name, is_ignored=is_ignored)


def has_fields(kind: Any) -> bool:
    """Whether a class is a dataclass, a class of attrs, a named tuple or a TypedDict."""
    has_attrs = isinstance(getattr(kind, "__attrs_attrs__", None), tuple)
    return dataclasses.is_dataclass(kind) or has_attrs or is_named_tuple(kind) or is_typed_dict(kind)


def is_named_tuple(kind: type) -> bool:
    """Whether a class is a named tuple."""
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def is_typed_dict(kind: type) -> bool:
    """Whether a class is a TypedDict, also of typing_extensions."""
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def _fields_of(kind: Any, hints: dict[str, Any]) -> Iterator[tuple[str, Any, bool]]:
    """The name and default of each field, and whether the constructor does not take it."""
    if is_named_tuple(kind):
        yield from ((name, kind._field_defaults.get(name, NO_DEFAULT), False) for name in kind._fields)
    elif is_typed_dict(kind):
        for name, hint in hints.items():
            yield name, NO_DEFAULT if _is_required_key(kind, name, hint) else COMPUTED, False
    elif dataclasses.is_dataclass(kind):
        stored = {field.name for field in dataclasses.fields(kind)}
        for name, field in kind.__dataclass_fields__.items():
            if name in stored or isinstance(hints.get(name), dataclasses.InitVar):
                default = NO_DEFAULT if field.default is dataclasses.MISSING else field.default
                is_computed = field.default_factory is not dataclasses.MISSING or not field.init
                yield name, COMPUTED if is_computed else default, not field.init
    else:
        for field in kind.__attrs_attrs__:
            default = NO_DEFAULT if repr(field.default) == "NOTHING" else field.default
            is_computed = hasattr(default, "takes_self") or not field.init
            yield field.name, COMPUTED if is_computed else default, not field.init


def _is_required_key(kind: Any, name: str, hint: Any) -> bool:
    # If annotations are text, the class itself has not seen `Required` and `NotRequired`.
    if typing.get_origin(hint) is typing.Annotated:
        hint = typing.get_args(hint)[0]
    origin: Any = typing.get_origin(hint)
    return origin is typing.Required or (origin is not typing.NotRequired and name in kind.__required_keys__)
