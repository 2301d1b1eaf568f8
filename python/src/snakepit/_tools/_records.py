"""The fields of annotated classes, for typed calls."""

from __future__ import annotations

import inspect
import itertools
import typing
from collections.abc import Iterator, Mapping
from typing import Any, Final, TypeVar

from snakepit._tools._conversion import UNIONS
from snakepit._tools._schemas import members
from snakepit._tools._tool import hints_of

WRAPPERS: Final = (typing.Annotated, typing.Required, typing.NotRequired, typing.Final)


def split(hint: Any) -> tuple[Any, tuple[Any, ...]]:
    """The class of an annotation, and what it has in brackets."""
    return typing.get_origin(hint) or hint, typing.get_args(hint)


def is_model(kind: Any) -> bool:
    """Whether this is a model class of pydantic."""
    return isinstance(kind, type) and hasattr(kind, "__pydantic_root_model__")


def choices(hint: Any) -> list[Any]:
    """The members of a union, or else the one type, without aliases and wrappers."""
    kind, inner = split(hint)
    if kind in UNIONS:
        return [choice for member in inner for choice in choices(member)]
    if kind in WRAPPERS:
        return choices(inner[0] if inner else Any)
    if isinstance(kind, typing.NewType):
        return choices(kind.__supertype__)
    if type(kind).__name__ == "TypeAliasType":
        return choices(filled(kind.__value__, variables_of(kind, inner)))
    return [type(None) if hint is None else hint]


def fields_of(hint: Any) -> dict[str, Any] | None:
    """The types of the fields that are sent; None if this is no class with fields."""
    kind, inner = split(hint)
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items() if not field.exclude}
    if not isinstance(kind, type):
        return None
    if members.has_fields(kind):
        hints = field_types(kind, inner)
        return {field.name: hints.get(field.name, Any) for field in members.of_class(kind, {})}
    return _struct_fields(kind, inner) if hasattr(kind, "__struct_encode_fields__") else None


def _struct_fields(kind: Any, inner: tuple[Any, ...]) -> dict[str, Any]:
    hints, config = hints_of(kind) | field_types(kind, inner), kind.__struct_config__
    names = zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True)
    tag = {} if config.tag is None else {config.tag_field: typing.Literal[config.tag]}
    return tag | {sent: hints.get(name, Any) for sent, name in names}


def within(hint: Any) -> Iterator[list[Any]]:
    """The `choices` of an annotation, and those of each place inside it."""
    waiting, seen = [hint], []
    while waiting:
        found = choices(waiting.pop())
        yield found
        for choice in found:
            kind, inner = split(choice)
            if kind is not typing.Literal and choice not in seen:
                seen.append(choice)
                fields = fields_of(choice)
                waiting.extend(inner if fields is None else fields.values())


def without_computed(hint: Any, value: Any) -> Any:
    """A value without the computed fields of its models. pydantic writes them, but reads them as extras."""
    for choice in choices(hint) if isinstance(value, (dict, list)) else ():
        (kind, inner), fields = split(choice), fields_of(choice)
        if fields is not None and getattr(kind, "__pydantic_root_model__", False):
            value = without_computed(fields["root"], value)
        elif isinstance(value, list):
            hints = [item for item in (inner if fields is None else fields.values()) if item is not ...]
            value = list(map(without_computed, itertools.cycle(hints or [Any]), value))
        elif fields is None:
            value = {key: without_computed((Any, *inner)[-1], item) for key, item in value.items()}
        elif is_open(kind) or value.keys() <= fields.keys() | computed(kind):
            kept = (key for key in value if key not in computed(kind) or not fields.keys() <= value.keys())
            value = {key: without_computed(fields.get(key, Any), value[key]) for key in kept}
    return value


def computed(kind: Any) -> set[str]:
    """The names of the computed fields of a class of pydantic."""
    decorators = getattr(kind, "__pydantic_decorators__", None)
    return set() if decorators is None else set(decorators.computed_fields)


def is_open(kind: Any) -> bool:
    """Whether this is a model that keeps further fields."""
    return is_model(kind) and kind.model_config.get("extra") == "allow"


def field_types(kind: type, inner: tuple[Any, ...], *, extras: bool = False) -> dict[str, Any]:
    """The annotations of a class and its bases. Each base has its own type variables."""
    variables, own = variables_of(kind, inner), inspect.get_annotations(kind)
    found: dict[str, Any] = {}
    for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
        parent = typing.get_origin(base) or base
        if isinstance(parent, type) and members.has_fields(parent):
            found |= field_types(parent, typing.get_args(filled(base, variables)), extras=extras)
    hints = hints_of(kind, extras=extras)
    return found | {name: filled(hint, variables) for name, hint in hints.items() if name in own}


def variables_of(kind: Any, inner: tuple[Any, ...]) -> dict[Any, Any]:
    """The types that the variables of a generic class or alias stand for."""
    return dict(zip(getattr(kind, "__parameters__", ()), inner or itertools.repeat(Any), strict=False))


def filled(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """An annotation with types in place of its type variables."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    free = getattr(hint, "__parameters__", ()) if typing.get_origin(hint) else ()
    return hint[tuple(variables.get(variable, variable) for variable in free)] if free else hint
