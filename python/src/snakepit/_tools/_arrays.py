"""Creates arrays and tables for values that are annotated with them. `_tables` describes the forms."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable
from typing import Any

from snakepit._tools import _table_changes, _table_json, _table_readers
from snakepit._tools._conversion import Reader, checked, first_of, map_parts
from snakepit._tools._table_readers import Role
from snakepit._tools._types import Type, parse
from snakepit._values import _encoding, _table_types
from snakepit._values._argument_types import EACH, TypedList, TypedMap
from snakepit._values._arrays import DTYPES
from snakepit._values._tables import TIGHT


def maker_of(parsed: Type, role: Role = "argument") -> Reader | None:
    """The function that creates an array, a tensor, or a table of pandas or polars; None for other types."""
    if parsed.name in _table_types.NAMES:
        return checked(parsed.origin, functools.partial(_table, role, parsed.name))
    make = {"numpy.ndarray": _array, "torch.Tensor": _tensor}.get(parsed.name)
    return make and checked(parsed.origin, make)


def has_tables(parsed: Type) -> bool:
    """Whether a type has a table of pandas or polars at any depth."""
    return any(one.name in _table_types.NAMES for one in parsed.within())


def is_table_at(types: list[Type], sent: Any, path: _table_types.Path) -> bool:
    """Whether one of these types has a table at a path in a value's JSON."""
    for n in path:
        key = list(sent)[n] if isinstance(sent, dict) else n
        types, sent = [choice.at(key) for one in types for choice in one.choices], sent[key]
    return any(choice.name in _table_types.NAMES for one in types for choice in one.choices)


def check_tables(value: object, decode: Callable[[], Any], source: str, types: str = "") -> None:
    """Warn of the tables in a value that change if they are created from its JSON, which `decode` returns.

    `types` is what `_argument_types.describe` has said about the value.
    """
    tables = []
    # This is only advice, and must not fail a call.
    with contextlib.suppress(Exception):
        tables = [(path, table) for path, table in _table_types.find(value) if not _is_plain(table)]
    if not tables:
        return
    try:
        sent = decode()
        if types:
            sent = TypedMap(sent) if isinstance(sent, dict) else TypedList(sent)
            sent.types = _encoding.decode_json(types.encode())
        for path, table in tables:
            with _table_readers.reading(""):
                arrived = _table("exact result", _table_types.name_of(table), _table_types.at(sent, path))
            _table_changes.compare(table, arrived, source)
    except Exception:
        _table_changes.warn_of_all(source)


def is_table_of(value: Any, sent: Any) -> bool:
    """Whether a value is the table that is read from this JSON. Its own JSON can differ, as NaN does."""
    if _table_readers.is_as_before() or not (name := _table_types.name_of(value)):
        return False
    with contextlib.suppress(Exception), _table_readers.reading(""):
        return any(value.equals(_table(role, name, sent)) for role in ("exact result", "result"))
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


def _is_plain(table: Any) -> bool:
    """Whether a table certainly survives JSON. This saves creating a large frame of numbers again."""
    return (
        _table_types.name_of(table) == "pandas.DataFrame"
        and not table.empty
        and str(table.index.dtype) == "int64"
        and all(type(label) is str for label in table.columns)
        and all(str(dtype) in ("int64", "float64", "bool") for dtype in table.dtypes)
    )


def _table(role: Role, name: str, value: Any) -> Any:
    """Create a table. That of a typed result has a description, unless the result was stored without one."""
    types = getattr(value, "types", None)
    if isinstance(types, _table_types.Described):
        return _described_table(role, name, dict(value) if isinstance(value, dict) else list(value), *types)
    # An entire argument from pandas has its types.
    if types and name == "pandas.Index":
        return _labels(value, types["index_levels"])
    if types and name.startswith("pandas") and isinstance(value, dict):
        if name == "pandas.DataFrame":
            return _create_typed(value, types)
        return _create_typed(value if value.keys() == TIGHT else {None: dict(value)}, types).iloc[:, 0]
    return _table_readers.read(role, name, value)


def _described_table(role: Role, name: str, form: Any, described: dict[str, Any], source: str) -> Any:
    def read(source: str) -> Any:
        with _table_readers.reading(source):
            return _table_readers.read(role, name, form)

    if described["type"] != name:
        return read(source)
    if name.startswith("polars"):
        table = read(source)
        _table_changes.compare_dtypes(described["dtypes"], table, source)
        return table
    try:
        table, changed = _table_types.restore(form, described)
    except Exception:
        _table_changes.warn_of_all(source)
        return read("")
    _table_changes.warn(table, changed, source)
    if role != "result" or not _table_readers.is_in_job():
        return table
    # A job may have passed this table to a step before, whose stored result is found by its arguments.
    as_before = read("")
    with contextlib.suppress(Exception):
        _table_changes.compare(table, as_before, f"{source}, which a job receives,")
    return as_before


def _create_typed(value: dict[Any, Any], types: dict[str, Any]) -> Any:
    pandas = sys.modules["pandas"]
    if value.keys() == TIGHT:
        labels = [_hashable(label) for label in value["index"]]
        columns = [[row[n] for row in value["data"]] for n in range(len(types["types"]))]
    else:
        labels = list(next(iter(value.values()), ()))
        columns = [list(column.values()) for column in value.values()]
    index = _labels(labels, types["index_levels"])
    # Begin with objects, because pandas would convert whole numbers to floats if some are missing.
    typed = [
        _typed(pandas.Series(column, index, dtype=object), column_type)
        for column, column_type in zip(columns, types["types"], strict=True)
    ]
    frame = pandas.DataFrame(dict(enumerate(typed)), index)
    frame.columns = _labels([_hashable(label) for label in types["columns"]], types["column_levels"])
    return frame


def _labels(labels: list[Any], levels: list[Any]) -> Any:
    pandas = sys.modules["pandas"]
    names = [_hashable(name) for name, _ in levels]
    is_multi = len(levels) > 1 or _table_json.has_one_level(labels)
    by_level = [[label[n] for label in labels] for n in range(len(levels))] if is_multi else [labels]
    columns = [
        _typed(pandas.Series(column, dtype=object), level_type)
        for column, (_, level_type) in zip(by_level, levels, strict=True)
    ]
    if not is_multi:
        return pandas.Index(columns[0], name=names[0])
    return pandas.MultiIndex.from_arrays(columns, names=names)


def _hashable(name: Any) -> Any:
    """A name as it was before it was sent, because tuples become lists."""
    return tuple(name) if isinstance(name, list) else name


def _typed(column: Any, column_type: Any) -> Any:
    """A column of objects with its original type. It stays unchanged if a value would be lost."""
    try:
        typed = _converted(column, column_type)
    # pandas can't parse the names of Arrow types with parameters, such as decimals.
    except (TypeError, ValueError, OverflowError, NotImplementedError):
        return column
    is_lost = typed.isna() & ~column.isna() & (column != "NaT")
    return column if is_lost.any() else typed


def _converted(column: Any, column_type: Any) -> Any:
    pandas = sys.modules["pandas"]
    if isinstance(column_type, dict):
        return column.astype(pandas.CategoricalDtype(column_type["categories"], column_type["ordered"]))
    if column_type == "str":
        # The type of text and its missing value differ between releases of pandas.
        return column.astype(pandas.Series([""]).dtype)
    if column_type == "bool":
        return column.map({"true": True, "false": False, True: True, False: False}).astype(bool)
    if column_type.startswith("datetime64"):
        return pandas.to_datetime(column, utc="," in column_type, format="ISO8601").astype(column_type)
    if column_type.startswith("timedelta64"):
        seconds = column.where(column != "NaT", None).astype(float)
        return pandas.to_timedelta(seconds, unit="s").astype(column_type)
    return column.astype(column_type)
