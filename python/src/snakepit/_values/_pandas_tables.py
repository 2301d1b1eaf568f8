"""Restores a pandas frame, series or index from its JSON and a description of its columns and labels."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator
from typing import Any

from snakepit._values import _encoding, _table_columns, _tables
from snakepit._values._table_columns import Description


def describe(table: Any, name: str, get_sent: Callable[[], Any]) -> Description:
    """What the JSON of a table lacks. `get_sent` returns that JSON."""
    described: Description = {"type": name, "is_tight": _tables.needs_lists(table)}
    parts = functools.cache(lambda: _parts(get_sent(), described))
    is_index = name == "pandas.Index"
    are_keys = not is_index and not described["is_tight"]
    described["rows"] = _describe_index(table if is_index else table.index, lambda: parts()[0], are_keys)
    columns = []
    if name == "pandas.Series":
        columns, described["name"] = [table], _pack_names([table.name])
    elif not is_index:
        columns = [column for _, column in table.items()]
        described["columns"] = _describe_index(table.columns, lambda: parts()[1], are_keys)
    described["cells"] = [
        _table_columns.describe(column, lambda: parts()[2][n])  # noqa: B023
        for n, column in enumerate(columns)
    ]
    if not is_index and table.attrs and _encoding.is_json(table.attrs):
        described["attrs"] = table.attrs
    return described | {"inexact": next(_inexact_parts(described, [it.name for it in columns]), "")}


def restore(sent: Any, table: Description) -> Any:
    """The table with this JSON. Raises MisfitError."""
    pandas = sys.modules["pandas"]

    def column(cells: list[Any], described: Description, part: str = "a label") -> Any:
        try:
            return _table_columns.restore(cells, described)
        except Exception as error:
            if "inexact" in table:
                raise _table_columns.column_error(part, error) from error
            # Results that were stored before 0.11.0 can have descriptions that never worked.
            return pandas.Series(cells, dtype=object)

    def index(labels: list[Any], described: Description) -> Any:
        if "range" in described:
            restored = pandas.RangeIndex(*described["range"])
        else:
            by_level = _by_level(labels, len(described["levels"]), described["is_multi"])
            levels = list(map(_table_columns.as_index, map(column, by_level, described["levels"])))
            restored = pandas.MultiIndex.from_arrays(levels) if described["is_multi"] else levels[0]
        if len(restored) != len(labels):
            raise ValueError("its description has other labels")
        restored.names = column([], described["names"]).tolist()
        if described["freq"]:
            # pandas may have renamed the frequency since.
            with contextlib.suppress(ValueError):
                restored.freq = described["freq"]
        return restored

    rows, labels, cells = _parts(sent, table)
    if table["type"] == "pandas.Index":
        return index(rows, table["rows"])
    if table["type"] == "pandas.Series":
        restored = column(cells[0], table["cells"][0], "its column")
        [restored.name] = column([], table["name"])
    else:
        columns = list(map(column, cells, table["cells"], (f"the column {it!r}" for it in labels)))
        restored = pandas.concat(columns, axis=1) if columns else pandas.DataFrame(index=range(len(rows)))
        # The copy is consolidated. pandas warns when a column is added to a fragmented frame.
        restored = restored.copy()
        restored.columns = index(labels, table["columns"])
    restored.index = index(rows, table["rows"])
    restored.attrs = table.get("attrs", {})
    return restored


def without_unused_categories(table: Any) -> Any:
    """A filter keeps the categories of the rows that it removes, and a caller may have no right to those."""
    pandas = sys.modules["pandas"]

    def is_unordered(part: Any) -> bool:
        return hasattr(part.dtype, "categories") and not part.dtype.ordered

    if isinstance(table, pandas.MultiIndex):
        if not any(map(is_unordered, table.levels)):
            return table
        levels = map(table.get_level_values, range(table.nlevels))
        return pandas.MultiIndex.from_arrays(list(map(without_unused_categories, levels)), names=table.names)
    if isinstance(table, pandas.Index):
        return table.remove_unused_categories() if is_unordered(table) else table
    table = table.copy(deep=False)
    table.index = without_unused_categories(table.index)
    if table.ndim == 1:
        return table.cat.remove_unused_categories() if is_unordered(table) else table
    table.columns = without_unused_categories(table.columns)
    for n, (_, column) in enumerate(list(table.items())):
        if is_unordered(column):
            table.isetitem(n, column.array.remove_unused_categories())
    return table


def _inexact_parts(table: Description, names: list[Any]) -> Iterator[str]:
    for name, column in zip(names, table["cells"], strict=True):
        if "lossy" in column:
            yield "its column" if name is None else f"the column {name!r}"
    for axis in (table[key] for key in ("rows", "columns") if key in table):
        if any("lossy" in part for part in (*axis["levels"], axis["names"], table.get("name", ()))):
            yield "a label"


def _describe_index(index: Any, get_labels: Callable[[], list[Any]], are_keys: bool) -> Description:
    pandas = sys.modules["pandas"]
    is_multi = isinstance(index, pandas.MultiIndex)
    by_level = functools.cache(lambda: _by_level(get_labels(), index.nlevels, is_multi))
    levels = [
        _table_columns.describe(index.get_level_values(n), lambda: by_level()[n], are_keys=are_keys)  # noqa: B023
        for n in range(index.nlevels)
    ]
    described = {
        "levels": levels,
        "is_multi": is_multi,
        "names": _pack_names(list(index.names)),
        "freq": None,
    }
    if isinstance(index, pandas.RangeIndex):
        described["range"] = [int(index.start), int(index.stop), int(index.step)]
    # The name of a custom frequency would be read as another one, or not at all.
    with contextlib.suppress(ValueError):
        freq = index.freqstr if index.dtype.kind in "mM" and hasattr(index, "freqstr") else None
        if freq and pandas.tseries.frequencies.to_offset(freq) == index.freq:
            described["freq"] = freq
    return described


def _pack_names(names: list[Any]) -> Description:
    if all(name is None or type(name) is str for name in names):
        return {"dtype": "object", "kind": "json", "cells": names}
    return _table_columns.pack(sys.modules["pandas"].Series(names, dtype=object))


def _by_level(labels: list[Any], count: int, is_multi: bool) -> list[list[Any]]:
    return [[label[n] for label in labels] for n in range(count)] if is_multi else [labels]


def _parts(sent: Any, table: Description) -> tuple[list[Any], list[Any], list[list[Any]]]:
    """The row labels, the column labels and the columns in the JSON of a table."""
    if table["type"] == "pandas.Index":
        return list(sent), [], []
    if table["is_tight"]:
        columns = [[row[n] for row in sent["data"]] for n in range(len(sent["columns"]))]
        return sent["index"], sent["columns"], columns
    maps = [sent] if table["type"] == "pandas.Series" else list(sent.values())
    return list(maps[0]) if maps else [], list(sent), [list(column.values()) for column in maps]
