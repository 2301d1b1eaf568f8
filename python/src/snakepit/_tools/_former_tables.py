"""Reads a pandas argument by its metadata `types:NAME`, which loses some dtypes.

That is all that clients of 0.10.0 send, and the stored steps of jobs that began before 0.11.0 depend on it.
"""

from __future__ import annotations

import sys
from typing import Any

from snakepit._tools import _table_json
from snakepit._values._tables import TIGHT


def read(name: str, value: Any) -> Any:
    """The table whose class has this name; None if the JSON has no `types` for it."""
    if not (types := getattr(value, "types", None)) or not name.startswith("pandas"):
        return None
    if name == "pandas.Index":
        return _labels(value, types["index_levels"])
    if not isinstance(value, dict):
        return None
    if name == "pandas.DataFrame":
        return _create_typed(value, types)
    return _create_typed(value if value.keys() == TIGHT else {None: dict(value)}, types).iloc[:, 0]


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
