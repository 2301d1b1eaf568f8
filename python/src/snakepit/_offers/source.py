"""Creates a host for the tools to offer: a path, a module, a class, or functions."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from types import ModuleType
from typing import Any, Final

from snakepit._tools._callables import name_of
from snakepit._tools._tool import metadata_of, tool, wrapped
from snakepit.errors import Invalid
from snakepit.worker import _host
from snakepit.worker._runtime._settings import Concurrency, Instance

Source = str | type | ModuleType | Iterable[Callable[..., Any]]

_HOW_TO_NAME: Final = 'define it with def, or give it a name: tool(name="...")(function)'


def create_host(
    source: Source,
    *,
    slots: int,
    typed_results: bool = False,
    instance: Instance | None = None,
    concurrency: Concurrency | None = None,
) -> _host.Host:
    """Create the host. Raises Invalid if there are no tools, or they do not support this number of slots."""
    if isinstance(source, str):
        host = _host.load(source, instance=instance, slots=slots, typed_results=typed_results)
    else:
        adapter = source if isinstance(source, (type, ModuleType)) else _create_module(source)
        host = _host.Host(adapter, instance=instance, slots=slots, typed_results=typed_results)
    if concurrency == "thread" or (concurrency is None and slots > 1):
        host.require_thread_safe()
    return host


def _create_module(functions: Iterable[Callable[..., Any]]) -> ModuleType:
    """Create a module with only these functions."""
    module = ModuleType("functions", "Functions that are served.")
    for function in functions:
        tool_function, name = _as_tool(function)
        if hasattr(module, name):
            raise Invalid(f"two functions are named {name!r}", hint=_HOW_TO_NAME)
        setattr(module, name, tool_function)
    return module


def _as_tool(function: Callable[..., Any]) -> tuple[Callable[..., Any], str]:
    """The function as a tool, and its name. A function that is not a tool is wrapped, and stays unchanged."""
    metadata = metadata_of(function)
    if metadata is not None and metadata.name:
        return function, metadata.name
    if not name_of(function).isidentifier():
        raise Invalid(f"{function!r} is not a function with a name", hint=_HOW_TO_NAME)
    return tool(wrapped(function)), name_of(function)
