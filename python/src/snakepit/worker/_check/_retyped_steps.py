"""Finds the steps whose results a job of 0.10.0 reads from JSON, and which may give new jobs other types.

JSON doesn't show what it was made from, so this excludes only what evidently stays the same.
"""

from __future__ import annotations

import ast
import functools
import inspect
import textwrap
from collections.abc import Iterable, Iterator
from typing import Any, Final

from snakepit._tools._types import Type, union_of
from snakepit._values import _table_types, _tool_values
from snakepit.worker._check._stored_results import Stored
from snakepit.worker._jobs import _former_results
from snakepit.worker._jobs._return_type import ReturnType
from snakepit.worker._jobs._steps import Step

# No object becomes null, a boolean or bytes.
_AMBIGUOUS: Final = (str, int, float, list, dict)
_PLAIN_CALLS: Final = frozenset(("str", "repr", "int", "float", "bool", "len", "json.dumps", "json.loads"))
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)


def find(results: Iterable[Stored]) -> list[str]:
    """The names of these steps, sorted."""
    names: set[str] = set()
    for name, steps, result in results:
        # A snapshot restores its objects.
        if name not in names and result.value.type_url not in _former_results.URLS:
            value = _tool_values.decode(result.value, result.binary_value or None)
            types = (it for it in map(_result_type, steps) if it is not None)
            if any(_may_differ(it, value) for it in types):
                names.add(name)
    return sorted(names)


@functools.cache
def _result_type(step: Step) -> Type | None:
    """None if the step stores JSON only for plain values, or returns only those."""
    if step.each_call is not None:
        return None
    try:
        source = ast.parse(textwrap.dedent(inspect.getsource(step.function))).body[0]
    except (OSError, TypeError, SyntaxError):
        source = None
    # A decorator's wrapper may return anything.
    is_known = isinstance(source, _SCOPES[:2]) and not hasattr(step.function, "__wrapped__")
    if source is not None and is_known and all(map(_is_plain, _returned(source))):
        return None
    return ReturnType(step.function, step.name).parsed


def _may_differ(parsed: Type, value: Any) -> bool:
    """Whether a part of the JSON has no annotated class, or is a table, whose dtypes were guessed."""
    if type(value) not in _AMBIGUOUS:
        return False
    if any(it.kind in ("any", "unknown") or it.name in _table_types.NAMES for it in parsed.choices):
        return True
    if isinstance(value, dict):
        holders = [it for it in parsed.choices if it.kind == "map" or it.sent is not None]
        parts: Iterable[tuple[Any, Any]] = value.items()
    else:
        holders = [it for it in parsed.choices if it.kind in ("list", "tuple") or it.is_named_tuple]
        parts = enumerate(value) if isinstance(value, list) else ()
    for key, item in parts:
        types = [it.at(key) for it in holders if it.sent is None or it.root or _has_field(it, key)]
        if types and _may_differ(union_of(types), item):
            return True
    return False


def _has_field(parsed: Type, key: int | str) -> bool:
    return isinstance(key, int) or key in parsed.by_key


def _returned(node: ast.AST) -> Iterator[ast.expr | None]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Return):
            yield child.value
        elif not isinstance(child, _SCOPES):
            yield from _returned(child)


def _is_plain(node: ast.expr | None) -> bool:
    """Whether an expression always evaluates to plain JSON."""
    match node:
        case None | ast.Constant() | ast.JoinedStr():
            return True
        case ast.List(elts=items):
            return all(map(_is_plain, items))
        case ast.Dict(keys=keys, values=items):
            has_names = all(isinstance(it, ast.Constant) and isinstance(it.value, str) for it in keys)
            return has_names and all(map(_is_plain, items))
        case ast.IfExp(body=first, orelse=second):
            return _is_plain(first) and _is_plain(second)
        case ast.Call(func=function):
            return ast.unparse(function) in _PLAIN_CALLS
    return False
