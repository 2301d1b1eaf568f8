"""Identifies the function that a typed call means, because tools in different modules can share a name."""

from __future__ import annotations

import dis
import inspect
from collections.abc import Callable
from types import CodeType, FunctionType
from typing import Any, Final

from snakepit._tools._references import reachable
from snakepit._tools._tool import metadata_of
from snakepit._values._argument_types import DTYPES_PREFIX

# The key in a call's metadata. Nodes ignore this prefix when they compare submits, so a named job stays the
# same job after its function has moved. Older workers take it for an argument that no tool can have.
KEY: Final = f"{DTYPES_PREFIX}*"
_BY_NAME: Final = frozenset(
    ("call", "call_with", "stream", "stream_with", "submit", "submit_with", "getattr")
)


def origin_of(function: Callable[..., Any]) -> str:
    """`module:function` of a top-level tool. Empty if it may stand for another one, as a stub or wrapper."""
    marked, plain = metadata_of(function), inspect.unwrap(function)
    if marked is None or type(plain) is not FunctionType or not plain.__qualname__.isidentifier():
        return ""
    if _is_stub(plain.__code__):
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


def _is_stub(code: CodeType) -> bool:
    """Whether a function always raises an exception, or only returns an empty value."""
    instructions = list(dis.get_instructions(code))
    operations = {it.opname for it in instructions}
    if "RAISE_VARARGS" in operations and operations.isdisjoint(
        ("RETURN_VALUE", "RETURN_CONST", "YIELD_VALUE")
    ):
        return True
    if code.co_names or any("LOAD_FAST" in it for it in operations):
        return False
    constants = (it.argval for it in instructions if it.opname.endswith(("_CONST", "_SMALL_INT")))
    return all(not it or it is ... for it in constants)


def _looks_up(code: CodeType, name: str) -> bool:
    """Whether code may find a function with this name only when it runs."""
    if name in code.co_consts and not _BY_NAME.isdisjoint(code.co_names):
        return True
    return name in code.co_names and any(it.opname == "IMPORT_NAME" for it in dis.get_instructions(code))
