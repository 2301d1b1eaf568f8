"""Names classes for stored results, and finds them again."""

from __future__ import annotations

import contextlib
import functools
import importlib
import operator
from types import GenericAlias
from typing import Any


def path_of(kind: type) -> str:
    """Where a class is defined."""
    return f"{kind.__module__}:{kind.__qualname__}"


def find(path: str) -> Any:
    """The class at a path; None if there is none. If its module is gone, a parent package may export it."""
    module, _, name = path.partition(":")
    # Importing a package's `__main__` would run its program.
    while module and not module.endswith(".__main__"):
        with contextlib.suppress(ImportError, AttributeError):
            if isinstance(kind := operator.attrgetter(name)(importlib.import_module(module)), type):
                return kind
        module = module.rpartition(".")[0]
    return None


@functools.lru_cache(maxsize=4096)
def can_be_found(kind: type) -> bool:
    """Whether `find` returns this class. One that is defined in a function has no path."""
    return "<locals>" not in kind.__qualname__ and find(path_of(kind)) is kind


def describe_hint(hint: Any) -> Any:
    """The path of a class, or a list of paths for an annotation such as `list[Cat]`; None for others."""
    if isinstance(hint, GenericAlias):
        parts = list(map(describe_hint, (hint.__origin__, *hint.__args__)))
        return None if None in parts else parts
    return path_of(hint) if isinstance(hint, type) else None


def find_hint(described: Any) -> Any:
    """The reverse of `describe_hint`; None if one of its classes is gone."""
    if isinstance(described, str):
        return find(described)
    origin, *arguments = parts = list(map(find_hint, described))
    return None if None in parts else origin[tuple(arguments)]


def split_generic(kind: type) -> tuple[type, tuple[Any, ...]]:
    """A model such as `Page[Cat]` has no name in its module, so this returns `Page` and `(Cat,)`."""
    generic = getattr(kind, "__pydantic_generic_metadata__", {})
    return (generic["origin"], generic["args"]) if generic.get("origin") else (kind, ())
