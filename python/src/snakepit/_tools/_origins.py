"""Identifies the function that a typed call means, because tools in different modules can share a name."""

from __future__ import annotations

import dis
import inspect
import itertools
from collections.abc import Callable
from types import CodeType, FunctionType
from typing import Any, Final

from snakepit._tools._references import reachable
from snakepit._tools._tool import metadata_of
from snakepit._values._argument_types import DTYPES_PREFIX

# The key in a call's metadata. Nodes ignore this prefix when they compare submits, so a named job stays the
# same job after its function has moved. No tool can have an argument of this name.
KEY: Final = f"{DTYPES_PREFIX}*"
_PLACEHOLDERS: Final = frozenset(("NotImplemented", "Ellipsis", "dict", "list", "set", "tuple"))
_BY_NAME: Final = frozenset(
    ("call", "call_with", "stream", "stream_with", "submit", "submit_with", "getattr")
)


def origin_of(function: Callable[..., Any]) -> str:
    """`module:function` of a top-level tool. Empty if it may stand for another one, as a stub or wrapper."""
    marked, plain = metadata_of(function), inspect.unwrap(function)
    if marked is None or type(plain) is not FunctionType or not plain.__qualname__.isidentifier():
        return ""
    if is_stub(plain):
        return ""
    for value in reachable(function):
        if type(value) is FunctionType:
            other = metadata_of(value)
            is_namesake = (
                other is not None and other.name == marked.name and inspect.unwrap(value) is not plain
            )
            if is_namesake or _looks_up(value.__code__, marked.name):
                return ""
    return f"{plain.__module__}:{plain.__qualname__}"


def is_stub(function: FunctionType) -> bool:
    """Whether a function always raises an exception, or only returns an empty value."""
    code = function.__code__
    helpers = [function.__globals__.get(name) for name in code.co_names if name not in _PLACEHOLDERS]
    if _always_raises(function) or (helpers and all(map(_always_raises, helpers))):
        return True
    instructions = list(dis.get_instructions(code))
    if any("LOAD_FAST" in it.opname for it in instructions):
        return False
    constants = (it.argval for it in instructions if it.opname.endswith(("_CONST", "_SMALL_INT")))
    return "cast" in code.co_names or (not helpers and all(not it or it is ... for it in constants))


def _always_raises(function: object) -> bool:
    used = {it.opname for it in dis.get_instructions(function)} if type(function) is FunctionType else set()
    return "RAISE_VARARGS" in used and used.isdisjoint(("RETURN_VALUE", "RETURN_CONST", "YIELD_VALUE"))


def _looks_up(code: CodeType, name: str) -> bool:
    """Whether code may find a function with this name only when it runs: by a string, or by an import."""
    if name in code.co_consts and not _BY_NAME.isdisjoint(code.co_names):
        return True
    if name not in code.co_names:
        return False
    imported = []
    is_on_import = False
    for previous, it in itertools.pairwise(dis.get_instructions(code)):
        # Since Python 3.13, one instruction can have two variables.
        variables = it.argval if "_FAST" in it.opname and isinstance(it.argval, tuple) else (it.argval,)
        if previous.opname.startswith("IMPORT_") and it.opname.startswith("STORE_"):
            imported.append(variables[0])
        is_attribute = is_on_import and it.opname in ("LOAD_ATTR", "LOAD_METHOD")
        if (is_attribute or it.opname == "IMPORT_FROM") and it.argval == name:
            return True
        is_on_import = is_attribute or variables[-1] in imported
    return "import_module" in code.co_names
