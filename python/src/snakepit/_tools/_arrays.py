"""Creates arrays and tables for values that are annotated with them. `_tables` describes the forms."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any

from snakepit._tools import _table_readers
from snakepit._tools._conversion import Reader, checked, first_of, map_parts
from snakepit._tools._table_readers import Role
from snakepit._tools._types import Type, parse
from snakepit._values import _table_types
from snakepit._values._argument_types import EACH, TypedList
from snakepit._values._arrays import DTYPES


def maker_of(parsed: Type, role: Role = "argument") -> Reader | None:
    """The function that creates an array, a tensor, or a table of pandas or polars; None for other types."""
    if parsed.name in _table_types.NAMES:
        return checked(parsed.origin, functools.partial(_table_readers.read, role, parsed.name))
    make = {"numpy.ndarray": _array, "torch.Tensor": _tensor}.get(parsed.name)
    return make and checked(parsed.origin, make)


def has_tables(parsed: Type) -> bool:
    """Whether a type has a table of pandas or polars at any depth."""
    return any(one.name in _table_types.NAMES for one in parsed.within())


def is_table_of(value: Any, sent: Any) -> bool:
    """Whether a value is the table that is read from `sent`. Its own JSON can differ, as NaN does."""
    if _table_readers.is_as_before() or not (name := _table_types.name_of(value)):
        return False
    with contextlib.suppress(Exception):
        return any(value.equals(_table_readers.read(role, name, sent)) for role in ("exact result", "result"))
    return False


def dtype_of(parsed: Type) -> Any:
    """The dtype that the annotation of an array names; None if it allows several."""
    numpy = sys.modules.get("numpy")
    dtype = (*parse(parsed.inner[-1]).inner, None)[0] if parsed.inner else None
    return dtype if numpy is not None and dtype in numpy.sctypeDict.values() else None


def cast(array: Any, dtype: Any) -> Any:
    """An array with this dtype. Raises ValueError if it has whole numbers or truth values that differ."""
    numpy = sys.modules["numpy"]
    if dtype is numpy.timedelta64 and array.dtype.kind != "m":
        return _durations(array)
    with numpy.errstate(all="ignore"):
        typed = array.astype(dtype, copy=False)
    if typed is not array and typed.dtype.kind in "biu" and not numpy.array_equal(typed, array):
        raise ValueError("a value would change")
    return typed


def cast_exactly(array: Any, dtype: Any) -> Any:
    """Like `cast`. Floats are rounded and texts are parsed, but other changes of a value raise ValueError."""
    numpy, typed = sys.modules["numpy"], cast(array, dtype)
    old, new = array.dtype.kind, typed.dtype.kind
    if typed is array or not array.size:
        return typed
    if new in "fc":
        overflows = (infinite := numpy.isinf(typed)).any() and not numpy.isinf(
            array[infinite].astype(complex)
        ).all()
        has_changed = overflows or old in "mM"
    elif new == "m":
        has_changed = old != "m" and (numpy.isnat(typed) != numpy.isnan(array.astype(float))).any()
    elif new == "M":
        has_changed = numpy.datetime_data(typed.dtype)[0] == "generic" and not numpy.isnat(typed).all()
    else:
        has_changed = new in "SU" and old not in "SU" and typed.tolist() != array.tolist()
    if has_changed:
        raise ValueError("a value would change")
    return typed


def at_arrays(
    parsed: Type, value: Any, convert: Callable[[Type, list[Any], Any], Any], dtypes: Any = None
) -> Any:
    """A value of JSON in which the lists that stand for arrays are converted.

    `convert` also gets their types, and what `_argument_types.dtypes_in` has said about them.
    """
    if "array" not in parsed.kinds or not isinstance(value, (list, dict)):
        return value
    known = dtypes if isinstance(dtypes, dict) else {}

    def convert_part(outer: Type, key: int | str, item: Any) -> Any:
        return at_arrays(outer.at(key), item, convert, known.get(str(key), known.get(EACH)))

    def convert_as(array: Type, items: list[Any]) -> Any:
        return convert(array, items, dtypes)

    for choice in parsed.choices:
        if choice.kind == "array" and isinstance(value, list):
            is_list = any(
                other.kind in ("list", "any") and "array" not in other.kinds for other in parsed.choices
            )
            arrays = [one for one in parsed.choices if one.kind == "array"]
            readers = (functools.partial(convert_as, one) for one in arrays)
            return value if is_list else first_of(*readers)(value)
        if choice.root is not None:
            return at_arrays(choice.root, value, convert, dtypes)
        value = map_parts(value, functools.partial(convert_part, choice))
    return value


def at_tables(parsed: Type, value: Any, read: Callable[[Type, Any], Any]) -> Any:
    """A value of JSON in which the parts that stand for tables are converted."""
    if not isinstance(value, (list, dict)):
        return value
    if tables := [one for one in parsed.choices if one.name in _table_types.NAMES]:
        return first_of(*(functools.partial(read, one) for one in tables))(value)
    for choice in filter(has_tables, parsed.choices):
        if choice.root is not None:
            return at_tables(choice.root, value, read)
        value = map_parts(value, lambda key, item: at_tables(choice.at(key), item, read))  # noqa: B023
    return value


def with_dtypes(parsed: Type, value: Any, dtypes: Any) -> Any:
    """A value of JSON in which the lists that stand for arrays have the dtypes of their sender."""

    def mark(_: Type, items: list[Any], dtype: Any) -> Any:
        typed = TypedList(items)
        typed.types = dtype
        return typed if isinstance(dtype, str) else items

    return at_arrays(parsed, value, mark, dtypes)


def _array(value: Any) -> Any:
    if isinstance(value, str):
        raise TypeError("it is text")
    if not isinstance(value, list):
        # As in Python, functions of numpy accept other values in place of arrays.
        return value
    dtype = getattr(value, "types", "")
    if dtype.startswith("timedelta64"):
        return _durations(value).astype(dtype)
    return sys.modules["numpy"].array(value, dtype or None)


def _durations(seconds: Any) -> Any:
    numpy = sys.modules["numpy"]
    with numpy.errstate(invalid="ignore"):  # NaN becomes a missing duration.
        return (numpy.array(seconds, float) * 1e9).round().astype("m8[ns]")


def _tensor(value: Any) -> Any:
    torch = sys.modules["torch"]
    if type(value).__name__ != "ndarray" and not isinstance(value, list):
        return value
    name = getattr(value, "types", "")
    try:
        # This copies the array, which is read-only.
        return torch.tensor(value, dtype=getattr(torch, name, None) if name in DTYPES else None)
    except (TypeError, ValueError):
        return value  # For example, a tool can pad rows of different lengths itself.
