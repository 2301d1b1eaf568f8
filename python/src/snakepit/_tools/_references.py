"""Finds what a function refers to, directly or through the program's other code, without running anything."""

from __future__ import annotations

import contextlib
import dis
import functools
import sys
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from snakepit._own_code import is_library, is_own

# Larger containers hold data, and not code.
_ITEMS_MAX: Final = 100
_VALUES_MAX: Final = 5_000


def reachable(function: object, skip: Callable[[Any], bool] = lambda _: False) -> list[Any]:
    """The function and the values that it may use. Libraries and `skip` functions aren't searched."""
    found: dict[int, Any] = {id(function): function}
    names = {"__init__", "__call__", "__wrapped__"}
    size = 0
    while size < len(found) + len(names) < _VALUES_MAX:
        size = len(found) + len(names)
        for value in list(found.values()):
            if type(value) is not FunctionType or not skip(value):
                found.update((id(part), part) for part in _parts(value, names))
    return list(found.values())


class Names(NamedTuple):
    """The attributes that code reads, and all its names, with its strings and the classes it uses."""

    attributes: set[str]
    everything: set[str]


def own_names(values: list[Any]) -> Names:
    """The names in the program's own functions among these values."""
    names = Names(set(), {it.__name__ for it in values if issubclass(type(it), type)})
    functions = (it for it in values if type(it) is FunctionType)
    codes = [it.__code__ for it in functions if is_own(str(it.__globals__.get("__name__")))]
    for code in codes:
        codes += [it for it in code.co_consts if isinstance(it, CodeType)]
        loads = (it for it in dis.get_instructions(code) if it.opname in ("LOAD_ATTR", "LOAD_METHOD"))
        names.attributes.update(it.argval for it in loads)
        names.everything.update(code.co_names, (it for it in code.co_consts if isinstance(it, str)))
    return names


def _parts(value: Any, names: set[str]) -> Iterator[Any]:
    """What a value holds. Of its attributes, only `names` count, to which a function adds those it uses."""
    # `isinstance` and `getattr` would evaluate lazy proxies.
    kind = type(value)
    if kind is FunctionType:
        yield vars(value).get("__wrapped__")
        if not is_library(str(value.__globals__.get("__name__"))):
            used = _names(value.__code__)
            names |= used
            yield from (value.__globals__.get(name, sys.modules.get(name)) for name in used)
            yield from (value.__defaults__, value.__kwdefaults__)
            for cell in value.__closure__ or ():
                with contextlib.suppress(ValueError):
                    yield cell.cell_contents
    elif kind is MethodType:
        yield from (value.__func__, value.__self__)
    elif kind in (staticmethod, classmethod):
        yield value.__func__
    elif kind is functools.partial:
        yield from (value.func, value.args, value.keywords)
    elif kind in (dict, list, tuple):
        if len(value) <= _ITEMS_MAX:
            yield from list(value.values() if kind is dict else value)
    elif kind is ModuleType:
        if not is_library(value.__name__):
            yield from map(vars(value).get, vars(value).keys() & names)
    else:
        owner = value if issubclass(kind, type) else kind
        wanted = {"__wrapped__"} if is_library(str(owner.__module__)) else names
        for holder in (value, *owner.__mro__):
            with contextlib.suppress(Exception):
                attributes = object.__getattribute__(holder, "__dict__")
                yield from [attributes[name] for name in attributes.keys() & wanted]


def _names(code: CodeType) -> set[str]:
    return set(code.co_names).union(*(_names(it) for it in code.co_consts if isinstance(it, CodeType)))
