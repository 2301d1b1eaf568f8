"""Reads a table of pandas or Polars from JSON, so that each cell equals the JSON's.

The libraries guess a layout and dtypes, which can change cells. Their guess stands wherever it is right,
because programs and the digests of stored steps depend on it.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import itertools
import operator
import re
import sys
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from snakepit._tools import _exact_columns
from snakepit._values._tables import TIGHT

_WHOLE: Final = re.compile(r"0|-?[1-9]\d*", re.ASCII)
# The keys of pandas' `split` orientation, with and without row labels.
_SPLIT: Final = ({"columns", "index", "data"}, {"columns", "data"})
_AXES: Final = ("index", "columns")
# Polars infers the dtypes of records from this many.
_GUESSED_ROWS: Final = 100


class Reading(NamedTuple):
    """A table, and the positions of some of its columns."""

    table: Any
    # Those that `infer` reads differently, if it can. None stands for the labels or the layout.
    corrected: list[int | None]
    # Those that differ from the JSON, because no dtype can hold their cells.
    lossy: list[int]


def read(name: str, value: Any) -> Reading:
    """Create the table whose class has this name. Raises ValueError, or whatever its library raises."""
    library, _, kind = name.partition(".")
    if library == "polars" and isinstance(value, str):
        raise ValueError("it is text")
    if not isinstance(value, (list, dict)):
        return Reading(infer(name, value), [], [])
    if kind == "Index" and isinstance(value, dict):
        raise ValueError("it is a map, not a list")
    tight = _as_tight(kind, value) if isinstance(value, dict) else None
    if tight is not None and kind == "Series" and len(tight["columns"]) != 1:
        raise ValueError(f"it has {len(tight['columns'])} columns")
    return (_read_pandas if library == "pandas" else _read_polars)(kind, value, tight)


def infer(name: str, value: Any) -> Any:
    """The library's own guess. The keys of stored steps may depend on it."""
    library, _, kind = name.partition(".")
    make = getattr(sys.modules[library], kind)
    if library == "polars" or kind == "Index" or not isinstance(value, dict):
        return make(value)
    if value.keys() != TIGHT:
        table = _from_map(kind, value)
        if _are_whole(table.index):
            # The keys of a map are text, but rows usually have numbers.
            table.index = table.index.astype("int64")
        return table
    # pandas doesn't recognize a MultiIndex with one level.
    flat = {axis: _cells(value[axis], 0) for axis in _AXES if has_one_level(value[axis])}
    frame = sys.modules[library].DataFrame.from_dict(value | flat, orient="tight")
    for axis in flat:
        setattr(frame, axis, sys.modules[library].MultiIndex.from_arrays([getattr(frame, axis)]))
    return frame if kind == "DataFrame" else frame.iloc[:, 0]


# --- layouts ---


def _as_tight(kind: str, value: dict[str, Any]) -> dict[str, Any] | None:
    """The `tight` form of a map that has its labels beside a list of rows; None for any other map."""
    if isinstance(value.get("schema"), dict) and value.keys() == {"schema", "data"}:
        raise ValueError("it has pandas' `table` orientation; send only its `data`")
    if not isinstance(rows := value.get("data"), list):
        return None
    if kind == "Series" and value.keys() == {"name", "index", "data"}:
        value = {"columns": [value["name"]], "index": value["index"], "data": (rows := [[it] for it in rows])}
    if value.keys() != TIGHT and value.keys() not in _SPLIT:
        return None
    columns, index = value["columns"], value.get("index", list(range(len(rows))))
    # A table can also have columns with these names.
    has_shape = (
        type(columns) is type(index) is list
        and len(index) == len(rows)
        and {list}.issuperset(map(type, rows))
        and {len(columns)}.issuperset(map(len, rows))
    )
    if not has_shape or not (columns or value.keys() == TIGHT):
        return None
    return {"index": index, "index_names": _no_names(index), "column_names": _no_names(columns)} | value


def _are_whole(keys: Iterable[Any]) -> bool:
    return all(isinstance(key, str) and _WHOLE.fullmatch(key) for key in keys)


def _no_names(labels: list[Any]) -> list[None]:
    return [None] * (len(labels[0]) if labels and isinstance(labels[0], list) else 1)


def _rows(rows: list[Any], first: Any) -> list[Any]:
    """Rows that are all maps, or all lists of one length, like `first`. Nulls fill the gaps."""
    kinds = set(map(type, rows))
    if not kinds <= {type(first), type(None)}:
        raise ValueError(f"only some of its rows are {'maps' if type(first) is dict else 'lists'}")
    if type(None) in kinds:
        rows = [type(first)() if row is None else row for row in rows]
    if type(first) is list and len(widths := set(map(len, rows))) > 1:
        width = max(widths)
        rows = [row + [None] * (width - len(row)) for row in rows]
    return rows


def _cells(rows: list[Any], key: Any) -> list[Any]:
    """One column of maps or lists."""
    try:
        return list(map(operator.itemgetter(key), rows))
    except KeyError:
        return [row.get(key) for row in rows]


# --- pandas ---


def _read_pandas(kind: str, value: Any, tight: dict[str, Any] | None) -> Reading:
    corrected: list[int | None] = []
    first = next(iter(value), None) if kind == "DataFrame" and isinstance(value, list) else None
    rows = _rows(value, first) if type(first) in (list, dict) else None
    if tight is None:
        try:
            table = infer(f"pandas.{kind}", rows or value)
        except OverflowError:
            if not isinstance(value, dict):
                raise
            # Row labels beyond 64 bits stay text.
            table, corrected = _from_map(kind, value), [None]
        if rows is not None and rows is not value and None in value:
            corrected = [None]
    else:
        table = infer(f"pandas.{kind}", tight)
        is_changed = [_unround_labels(table, axis, tight[axis]) for axis in _AXES[: table.ndim]]
        corrected += [None] if any(is_changed) or value.keys() != TIGHT else []

    def cells(n: int) -> list[Any]:
        if tight is not None:
            return _cells(tight["data"], n)
        if rows is not None:
            return _cells(rows, table.columns[n])
        column = list(value.values())[n] if kind == "DataFrame" and isinstance(value, dict) else value
        if isinstance(column, dict):
            return [column.get(str(label)) for label in table.index]
        return column if isinstance(column, list) else []

    if kind != "DataFrame":
        if (exact := _exact_columns.unrounded(table, functools.partial(cells, 0))) is None:
            return Reading(table, corrected, [])
        pandas = sys.modules["pandas"]
        table = pandas.Index(exact) if kind == "Index" else pandas.Series(exact, table.index, name=table.name)
        return Reading(table, [*corrected, 0], [])
    for n, (_, column) in enumerate(list(table.items())):
        if (exact := _exact_columns.unrounded(column, functools.partial(cells, n))) is not None:
            table.isetitem(n, exact)
            corrected.append(n)
    # The copy is consolidated. pandas warns when a column is added to a fragmented frame.
    return Reading(table.copy() if corrected else table, corrected, [])


def _from_map(kind: str, value: dict[str, Any]) -> Any:
    make = sys.modules["pandas"].DataFrame
    return make(value) if kind == "DataFrame" else make({None: dict(value)}).iloc[:, 0]


def _unround_labels(table: Any, axis: str, labels: list[Any]) -> bool:
    """Restore the labels of one axis, and return True, if pandas has rounded one."""
    pandas, inferred = sys.modules["pandas"], getattr(table, axis)
    if not isinstance(inferred, pandas.MultiIndex):
        if (exact := _exact_columns.unrounded(inferred, labels.copy)) is not None:
            setattr(table, axis, pandas.Index(exact, name=inferred.name))
        return exact is not None
    arrays = [
        _exact_columns.unrounded(level, functools.partial(_cells, labels, n))
        for n, level in enumerate(inferred.levels)
    ]
    if is_rounded := any(it is not None for it in arrays):
        arrays = [inferred.get_level_values(n) if it is None else it for n, it in enumerate(arrays)]
        setattr(table, axis, pandas.MultiIndex.from_arrays(arrays, names=inferred.names))
    return is_rounded


def has_one_level(labels: list[Any]) -> bool:
    """Whether these are the labels of a MultiIndex with one level."""
    return bool(labels) and all(isinstance(label, (list, tuple)) and len(label) == 1 for label in labels)


# --- Polars ---


class _Columns(NamedTuple):
    cells: dict[str, Any]
    # Whether Polars itself would find these columns.
    is_guessed: bool = True
    # Only for records: the dtypes that Polars infers from the first ones.
    dtypes: dict[str, Any] | None = None


def _read_polars(kind: str, value: Any, tight: dict[str, Any] | None) -> Reading:
    polars = sys.modules["polars"]
    if kind == "DataFrame":
        columns = _columns(value) if tight is None else _tight_columns(tight)
    elif isinstance(value, list):
        columns = _Columns({"": value})
    else:
        columns = _Columns({"": _series_cells(value, tight)}, is_guessed=False)
    if not columns.cells and columns.is_guessed:
        return Reading(polars.DataFrame(value), [], [])
    corrected: list[int | None] = [] if columns.is_guessed else [None]
    lossy, made = [], dict(columns.cells)
    for n, (name, cells) in enumerate(columns.cells.items()):
        # Polars repeats any other value in each row.
        if isinstance(cells, list):
            made[name], outcome = _exact_columns.polars_series(name, cells, (columns.dtypes or {}).get(name))
            if outcome != "guessed" or (columns.dtypes is not None and name not in columns.dtypes):
                corrected.append(n)
            if outcome == "lossy":
                lossy.append(n)
    return Reading(made[""] if kind == "Series" else polars.DataFrame(made), corrected, lossy)


def _series_cells(value: dict[str, Any], tight: dict[str, Any] | None) -> list[Any]:
    """The cells of a pandas Series whose rows have numbers."""
    if tight is not None and _has_row_numbers(tight):
        return _cells(tight["data"], 0)
    if tight is None and _are_whole(value) and {list, dict}.isdisjoint(map(type, value.values())):
        return list(value.values())
    raise ValueError("it is a map, not a list")


def _has_row_numbers(tight: dict[str, Any]) -> bool:
    return {int}.issuperset(map(type, tight["index"]))


def _tight_columns(tight: dict[str, Any]) -> _Columns:
    columns = [(str(name), _cells(tight["data"], n)) for n, name in enumerate(tight["columns"])]
    if not _has_row_numbers(tight):
        # Other labels are data, so they become the first columns, as with pandas' `reset_index`.
        labels = [label if isinstance(label, list) else [label] for label in tight["index"]]
        names = tight["index_names"]
        unnamed = ["index"] if len(names) == 1 else [f"level_{n}" for n in range(len(names))]
        columns[:0] = [
            (str(unnamed[n] if it is None else it), _cells(labels, n)) for n, it in enumerate(names)
        ]
    if len(cells := dict(columns)) < len(columns):
        [(name, _)] = collections.Counter(name for name, _ in columns).most_common(1)
        raise ValueError(f"it has the column {name!r} more than once")
    return _Columns(cells, is_guessed=False)


def _columns(value: list[Any] | dict[str, Any]) -> _Columns:
    if isinstance(value, dict):
        is_maps = bool(value) and all(isinstance(column, dict) for column in value.values())
        # Only row numbers may be dropped. Polars keeps other keys, as the fields of one row of structs.
        if not is_maps or not _are_whole(labels := dict.fromkeys(itertools.chain(*value.values()))):
            return _Columns(value)
        return _Columns({name: list(map(it.get, labels)) for name, it in value.items()}, is_guessed=False)
    first = next((row for row in value if row is not None), None)
    if type(first) is list:
        rows = _rows(value, first)
        return _Columns({f"column_{n}": _cells(rows, n) for n in range(len(rows[0]))}, is_guessed=False)
    if type(first) is not dict:
        return _Columns({"column_0": value} if value else {})
    cells, dtypes = _exact_columns.by_key(_rows(value, first)), {}
    with contextlib.suppress(Exception):
        dtypes = dict(sys.modules["polars"].DataFrame(value[:_GUESSED_ROWS]).schema)
    return _Columns(cells, dtypes=dtypes)
