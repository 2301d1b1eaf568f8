"""Tells an adapter's lifecycle hooks from other things that happen to have their names."""

from __future__ import annotations

import inspect
from types import ModuleType
from typing import Any, Final

from snakepit._own_code import is_library
from snakepit._tools._annotations import signature_of
from snakepit._tools._tool import metadata_of
from snakepit.worker._runtime._output import logger

HOOKS: Final = ("initialize", "cleanup")


def find_non_hooks(source: type | ModuleType) -> frozenset[str]:
    """Return the hook names that the adapter uses for something else, and warn about doubtful cases."""
    non_hooks = set()
    for name in HOOKS:
        value = getattr(source, name, None)
        if metadata_of(value) is not None or _is_step(value):
            non_hooks.add(name)
        elif isinstance(source, ModuleType) and callable(value):
            if _requires_arguments(value):
                non_hooks.add(name)
                logger.warning(
                    "%s.%s requires arguments, so it is not a lifecycle hook", source.__name__, name
                )
            elif library := _library_of(value, source):
                logger.warning(
                    "%s.%s comes from the library %s, but runs as a lifecycle hook because of its name; "
                    "hint: if you don't want that, import it under another name",
                    source.__name__,
                    name,
                    library,
                )
    return frozenset(non_hooks)


def _is_step(value: object) -> bool:
    """Whether this is the wrapper that `step` returns. Its `__module__` is that of the wrapped function."""
    return inspect.isfunction(value) and value.__globals__.get("__name__", "").startswith("snakepit.worker.")


def _requires_arguments(function: Any) -> bool:
    # A decorator may supply the arguments.
    if not inspect.isfunction(function) or hasattr(function, "__wrapped__"):
        return False
    try:
        signature_of(function).bind()
    except TypeError:
        return True
    return False


def _library_of(function: object, adapter: ModuleType) -> str:
    """The installed package that defines a function; empty if it is the user's own code."""
    module = getattr(function, "__module__", None) or ""
    package = module.partition(".")[0]
    if package == adapter.__name__.partition(".")[0]:
        return ""
    return package if is_library(module) else ""
