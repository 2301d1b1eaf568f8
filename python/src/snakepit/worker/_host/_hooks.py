"""Tells an adapter's lifecycle hooks from other things that happen to have their names."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterable
from types import ModuleType
from typing import Any, Final

from snakepit._own_code import is_library
from snakepit._tools._annotations import signature_of
from snakepit._tools._tool import metadata_of
from snakepit.worker._runtime._output import logger

HOOKS: Final = ("initialize", "cleanup")


def find_non_hooks(source: type | ModuleType, tools: Iterable[object]) -> frozenset[str]:
    """Return the hook names that the adapter uses for something else. Logs those that look like hooks."""
    packages = {source.__name__.partition(".")[0], *map(_package_of, tools)}
    non_hooks = set()
    for name in HOOKS:
        value = getattr(source, name, None)
        if metadata_of(value) is not None or _is_step(value):
            non_hooks.add(name)
        elif (
            isinstance(source, ModuleType) and callable(value) and (why := _objection(name, value, packages))
        ):
            non_hooks.add(name)
            logger.warning("%s.%s is not called as a lifecycle hook, because %s", source.__name__, name, why)
    return frozenset(non_hooks)


def _objection(name: str, function: object, own_packages: set[str]) -> str:
    """Why a module's function is no hook; empty if it is one. A package with tools may supply hooks too."""
    if _requires_arguments(function):
        return "it requires arguments"
    home = getattr(function, "__module__", None) or ""
    if _package_of(function) in own_packages or (inspect.isfunction(function) and not is_library(home)):
        return ""
    # Only an import brings the name along. `cleanup = executor.shutdown` is meant as a hook.
    for module_name, module in sys.modules.copy().items():
        package = module_name.partition(".")[0]
        is_exported = inspect.getattr_static(module, name, None) is function
        if is_exported and package not in own_packages and is_library(module_name):
            return f"it comes from the library {package}; hint: to run it, call it from a hook of your own"
    return ""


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


def _package_of(function: object) -> str:
    return str(getattr(function, "__module__", None) or "").partition(".")[0]
