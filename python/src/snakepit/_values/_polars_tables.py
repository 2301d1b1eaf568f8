"""Restores a Polars frame or series from its JSON and a description.

The description's `schema` has a map for each column, with its `name` and `dtype`. A dtype is a list of its
class's name and arguments. Columns are built from plain numbers and strings, and then cast. If the JSON
rounds those, as it does nanoseconds, the map has them as `cells`.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from typing import Any, Final

from snakepit._values._table_columns import Description, column_error

# The dtypes that hold the cells of those that JSON lacks.
_STORAGE: Final = {
    "Date": "Int32",
    **dict.fromkeys(("Datetime", "Duration", "Time"), "Int64"),
    **dict.fromkeys(("Decimal", "Categorical", "Enum"), "String"),
}
_ARGUMENTS: Final = {
    "Datetime": ("time_unit", "time_zone"),
    "Duration": ("time_unit",),
    "Decimal": ("precision", "scale"),
}
_PER_SECOND: Final = {"ms": 10**3, "us": 10**6, "ns": 10**9}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


def describe(table: Any, get_sent: Callable[[], Any]) -> Description:
    """What the JSON of a table lacks. `get_sent` returns that JSON."""
    is_frame = hasattr(table, "get_columns")
    columns = table.get_columns() if is_frame else [table]
    schema = [
        _describe_column(it, (lambda name=it.name: get_sent()[name]) if is_frame else get_sent)  # type: ignore[misc]
        for it in columns
    ]
    return {
        "schema": schema,
        "inexact": next((f"the column {it['name']!r}" for it in schema if "lossy" in it), ""),
        # Clients of 0.10.0 compare these with the dtypes that they infer.
        "dtypes": [str(it.dtype) for it in columns],
    }


def restore(sent: Any, table: Description) -> Any:
    """The table with this JSON. Raises MisfitError."""
    is_frame, columns = table["type"] == "polars.DataFrame", []
    for column in table["schema"]:
        try:
            columns.append(_restore_column(sent[column["name"]] if is_frame else sent, column))
        except _errors() as error:
            raise column_error(f"the column {column['name']!r}", error) from error
    return sys.modules["polars"].DataFrame(columns) if is_frame else columns[0]


def _errors() -> tuple[type[BaseException], ...]:
    return Exception, sys.modules["polars"].exceptions.PanicException


def _describe_column(series: Any, get_cells: Callable[[], list[Any]]) -> Description:
    described = {"name": series.name, "dtype": (dtype := _describe_dtype(series.dtype))}
    if dtype[0] in ("String", "Boolean", "Date", "Categorical", "Enum") or series.dtype.is_integer():
        return described
    # The JSON that pydantic writes for a model has null in place of other floats.
    if series.dtype.is_float() and series.is_finite().all():
        return described
    with contextlib.suppress(*_errors()):
        if _is_same(series, _restore_column(get_cells(), described)):
            return described
    with contextlib.suppress(*_errors()):
        described["cells"] = series.cast(_dtype(dtype, as_storage=True)).to_list()
        if dtype[0] != "Object" and _is_same(series, _restore_column([], described)):
            return described
    return {"name": series.name, "dtype": ["Object"], "lossy": True}


def _is_same(series: Any, other: Any) -> bool:
    if series.dtype == sys.modules["polars"].Object:
        return bool(series.to_list() == other.to_list())
    return bool(series.equals(other, check_dtypes=True))


def _restore_column(sent: list[Any], column: Description) -> Any:
    dtype, cells = column["dtype"], column.get("cells")
    if cells is None:
        cells = (
            sent if (read := _reader(dtype)) is None else [None if it is None else read(it) for it in sent]
        )
    stored = _series(column["name"], cells, _dtype(dtype, as_storage=True))
    return stored if stored.dtype == (wanted := _dtype(dtype)) else stored.cast(wanted)


def _series(name: str, cells: list[Any], dtype: Any) -> Any:
    polars = sys.modules["polars"]
    # Polars builds lists one by one, which is slow for a column of embeddings.
    is_numbers = dtype == polars.List and dtype.inner.is_numeric()
    if is_numbers and all(cells) and len(set(map(len, cells))) == 1:
        items = polars.Series(name, list(itertools.chain.from_iterable(cells)), dtype.inner)
        return items.reshape((len(cells), -1)).cast(dtype)
    return polars.Series(name, cells, dtype)


def _describe_dtype(dtype: Any) -> list[Any]:
    match name := dtype.base_type().__name__:
        case "List":
            return [name, _describe_dtype(dtype.inner)]
        case "Array":
            return [name, _describe_dtype(dtype.inner), dtype.size]
        case "Struct":
            return [name, {field.name: _describe_dtype(field.dtype) for field in dtype.fields}]
        case "Enum":
            return [name, dtype.categories.to_list()]
    return [name, *(getattr(dtype, argument) for argument in _ARGUMENTS.get(name, ()))]


def _dtype(described: list[Any], *, as_storage: bool = False) -> Any:
    polars, (name, *arguments) = sys.modules["polars"], described
    if name in ("List", "Array"):
        inner = _dtype(arguments[0], as_storage=as_storage)
        return polars.List(inner) if name == "List" or as_storage else polars.Array(inner, arguments[1])
    if name == "Struct":
        return polars.Struct({key: _dtype(it, as_storage=as_storage) for key, it in arguments[0].items()})
    if as_storage and name in _STORAGE:
        name, arguments = _STORAGE[name], []
    # The name comes from the caller, and must not select any other function.
    if not issubclass(kind := getattr(polars, name), polars.DataType):
        raise TypeError(f"{name} is not a dtype")
    return kind(*arguments)


def _reader(dtype: list[Any]) -> Callable[[Any], Any] | None:
    """What converts a cell's JSON to its storage dtype; None if that needs no conversion."""
    match dtype:
        case ["List" | "Array", inner, *_] if read := _reader(inner):
            return lambda items: [None if it is None else read(it) for it in items]
        case ["Struct", fields] if readers := {key: it for key in fields if (it := _reader(fields[key]))}:
            return lambda row: (
                row | {key: it(row[key]) for key, it in readers.items() if row[key] is not None}
            )
        case ["Date"]:
            return lambda text: date.fromisoformat(text).toordinal() - _EPOCH.toordinal()
        case ["Time"]:
            return lambda text: _ticks(datetime.combine(_EPOCH, time.fromisoformat(text), UTC) - _EPOCH, "ns")
        case ["Datetime", unit, zone]:
            epoch = _EPOCH if zone else _EPOCH.replace(tzinfo=None)
            return lambda text: _ticks(datetime.fromisoformat(text) - epoch, unit)
        case ["Duration", unit]:
            return lambda seconds: _ticks(timedelta(seconds=seconds), unit)
    return None


def _ticks(duration: timedelta, unit: str) -> int:
    return duration // _MICROSECOND * _PER_SECOND[unit] // 10**6
