"""Finds tools in an adapter's other modules that it doesn't serve."""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import sys
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from snakepit._own_code import file_of
from snakepit._text import read_text
from snakepit._tools._origins import is_stub, origin_of
from snakepit._tools._references import reachable
from snakepit._tools._tool import metadata_of
from snakepit.worker._host._entries import Entry
from snakepit.worker._runtime import _code


def unserved(adapter: ModuleType, entries: Mapping[str, Entry]) -> Iterator[str]:
    """The tools in a project's imported modules that no call can reach."""
    modules: Iterable[str] = ()
    with contextlib.suppress(OSError):
        modules = _code._modules(adapter.__name__) if _is_project(adapter) else ()
    served = {id(inspect.unwrap(entry.function)) for entry in entries.values()}
    for module in modules:
        for value in list(_attributes(module)):
            marked = metadata_of(value) if type(value) is FunctionType else None
            if marked is None or value.__module__ != module or id(inspect.unwrap(value)) in served:
                continue
            plain, entry = inspect.unwrap(value), entries.get(marked.name)
            is_wrapped = entry is not None and not origin_of(entry.function)
            if type(plain) is FunctionType and not is_stub(plain) and not is_wrapped:
                yield f"{module}.{plain.__name__}"


def _attributes(name: str) -> Iterable[Any]:
    module = sys.modules.get(name)
    # A subclass may be a lazy module, which `vars` would load.
    return vars(module).values() if type(module) is ModuleType else ()


def is_different(adapter: ModuleType, served: Callable[..., Any], origin: str) -> bool:
    """Whether the function at `origin` is known to be another one than the one that the adapter serves."""
    return type(served) is FunctionType and _is_different(adapter, served, origin)


@functools.lru_cache(maxsize=1024)
def _is_different(adapter: ModuleType, served: FunctionType, origin: str) -> bool:
    module, _, name = origin.partition(":")
    parts = module.split(".")
    if module in (served.__module__, "__main__") or not all(map(str.isidentifier, parts)):
        return False
    # Outside a project, an adapter's own function may be a test double.
    may_be_double = served.__module__ == adapter.__name__ and not _is_project(adapter)
    if may_be_double or not file_of(adapter) or not origin_of(served):
        return False
    # A wrapper may share a helper with the caller's function.
    if any(type(it) is FunctionType and it.__module__ == module for it in reachable(served)):
        return False
    # The caller's module needn't be imported here, and a caller must not be able to import it.
    path = _root(adapter).joinpath(*parts)
    for file in (path / "__init__.py", path.with_suffix(".py")):
        with contextlib.suppress(OSError, SyntaxError, ValueError):
            source = file.read_bytes()
            return source != Path(inspect.getfile(inspect.unwrap(served))).read_bytes() and any(
                isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef)
                and it.name == name
                and it.decorator_list
                for it in ast.parse(source).body
            )
    return False


def _root(adapter: ModuleType) -> Path:
    return Path(_code._root(adapter.__name__, file_of(adapter)))


def _is_project(adapter: ModuleType) -> bool:
    for folder in (_root(adapter), _root(adapter).parent):
        with contextlib.suppress(OSError, ValueError, KeyError):
            manifest = tomllib.loads(read_text(folder / "pyproject.toml"))
            return bool(manifest["tool"]["snakepit"]["adapter"] == adapter.__name__)
    return False
