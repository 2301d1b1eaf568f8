"""Restores a pandas column, or one level of labels, from its JSON and a short description.

The description is a map. It has the `dtype`, the `kind` of most cells, and `patches` for the cells whose JSON
can't be read as that kind. A categorical has `categories` and `ordered` in place of a dtype. If the
description has `cells`, they replace the JSON.
"""

from __future__ import annotations

import collections
import contextlib
import importlib
import sys
from collections.abc import Callable
from datetime import time, timezone
from typing import Any, Final

from snakepit._values import _encoding, _table_cells, _zones
from snakepit._values._misfit import MisfitError
from snakepit._values._table_cells import JSON

Description = dict[str, Any]

# The kind of a column whose times pandas can parse all at once.
_TIMES: Final = "times"
_MISSING_TYPES: Final = ("NoneType", "NAType", "NaTType")
# The Arrow types whose names pandas can't parse, and their attributes in the order of their functions.
_ARROW: Final = {
    "Decimal128Type": ("decimal128", "precision", "scale"),
    "Decimal256Type": ("decimal256", "precision", "scale"),
    "DictionaryType": ("dictionary", "index_type", "value_type", "ordered"),
    "FixedSizeBinaryType": ("binary", "byte_width"),
    "FixedSizeListType": ("list_", "value_type", "list_size"),
    "LargeListType": ("large_list", "value_type"),
    "ListType": ("list_", "value_type"),
    "MapType": ("map_", "key_type", "item_type"),
}


def describe(column: Any, get_sent: Callable[[], list[Any]], *, are_keys: bool = False) -> Description:
    """What the JSON of a Series or Index lacks. The result has `lossy` if it can't restore the column."""
    column = _with_standard_zone(column)
    described = _describe_json(column, get_sent, are_keys)
    # In a model or struct, the JSON is its library's, which has other forms for durations, bytes and NaN.
    if "lossy" in described:
        with contextlib.suppress(Exception):
            if "lossy" not in (packed := pack(column)):
                return packed
    return described


def pack(column: Any) -> Description:
    """A description that also has the cells, for what is not part of a table's JSON."""
    sent = _encoding.as_received(column.tolist())
    return _describe_json(column, lambda: sent, are_keys=False) | {"cells": sent}


def restore(sent: list[Any], described: Description) -> Any:
    """The Series with these cells. Raises whatever pandas raises."""
    pandas, kind, sent = sys.modules["pandas"], described["kind"], described.get("cells", sent)
    if kind == _TIMES:
        dtype = described["dtype"]
        return pandas.Series(pandas.to_datetime(sent, utc="," in dtype, format="ISO8601")).astype(dtype)
    patches = {n: _table_cells.reader(own)(cell) for n, own, cell in described.get("patches", ())}
    if kind != JSON or patches:
        read = _table_cells.reader(kind)
        sent = [
            patches[n] if n in patches else cell if _is_missing(cell) else read(cell)
            for n, cell in enumerate(sent)
        ]
    if "arrow" in described:
        array = importlib.import_module("pyarrow").array(sent, _arrow_type(described["arrow"]))
        return pandas.Series(pandas.arrays.ArrowExtensionArray(array))
    # Begin with objects, because pandas would convert whole numbers to floats if some are missing.
    column = pandas.Series(sent, dtype=object)
    if "categories" not in described:
        return _with_dtype(column, described["dtype"])
    if isinstance(categories := described["categories"], str):
        return _with_dtype(column, categories).astype(pandas.CategoricalDtype(ordered=described["ordered"]))
    return column.astype(pandas.CategoricalDtype(as_index(restore([], categories)), described["ordered"]))


def as_index(column: Any) -> Any:
    """The same cells as an Index, whose dtype pandas would otherwise infer again."""
    return sys.modules["pandas"].Index(column, dtype=column.dtype, tupleize_cols=False)


def column_error(part: str, cause: BaseException) -> MisfitError:
    """The error for a part of a table that its sender could restore, but this process can't."""
    hint = "use the same libraries on both sides, or send the table as Parquet bytes"
    return MisfitError(f"is a table, and {part} can't be restored here: {type(cause).__name__}", hint)


def _with_standard_zone(column: Any) -> Any:
    """Replace a zone of dateutil, because pandas can't parse its own name for that dtype."""
    zone: Any = getattr(column.dtype, "tz", None)
    if not type(zone).__module__.startswith("dateutil"):
        return column
    offset, name = zone.utcoffset(None), _zones.name_of(time(tzinfo=zone))
    standard = name or (offset is not None and timezone(offset))
    return getattr(column, "dt", column).tz_convert(standard) if standard else column


def _describe_json(column: Any, get_sent: Callable[[], list[Any]], are_keys: bool) -> Description:
    described = _describe_dtype(column)
    if _is_plain(column):
        return described | {"kind": "number" if are_keys and column.dtype.kind in "biuf" else JSON}
    sent, values = get_sent(), getattr(column.dtype, "categories", column)
    # These common dtypes rarely need a look at each cell, which is slow.
    is_times = described.get("dtype", "").startswith("datetime64")
    if is_times or (not are_keys and (str(values.dtype).startswith("str") or values.dtype.kind in "biuf")):
        with contextlib.suppress(Exception):
            if _is_same(column, restore(sent, quick := described | {"kind": _TIMES if is_times else JSON})):
                return quick
    try:
        cells = column.tolist()
        kinds = [_table_cells.kind_of(cell, are_keys) for cell in cells]
        counts = collections.Counter(kind for kind in kinds if kind != JSON and kind not in _MISSING_TYPES)
        is_text = str in map(type, cells)
        described["kind"] = usual = counts.most_common(1)[0][0] if counts and not is_text else JSON
        described["patches"] = _patches(cells, kinds, sent, usual, is_object=column.dtype == object)
        return described if _is_same(column, restore(sent, described)) else described | {"lossy": True}
    except Exception:
        return {"dtype": "object", "kind": JSON, "lossy": True}


def _is_same(column: Any, other: Any) -> bool:
    """Whether two columns have the same dtype and cells, whatever their labels."""
    series = sys.modules["pandas"].Series
    first, second = (series(it, dtype=it.dtype).reset_index(drop=True) for it in (column, other))
    if first.dtype != second.dtype:
        return False
    with contextlib.suppress(TypeError, ValueError):
        if first.equals(second):
            return True
    return _table_cells.is_same(first.tolist(), second.tolist())


def _is_plain(column: Any) -> bool:
    """Whether each cell is its own JSON, in any library's."""
    numpy, dtype = sys.modules["numpy"], column.dtype
    if isinstance(dtype, numpy.dtype) and dtype.kind in "biuf":
        return dtype.kind != "f" or not numpy.isinf(column).any()
    is_text = str(dtype) in ("object", "str", "string")
    return is_text and {str}.issuperset(map(type, column.tolist()))


def _describe_dtype(column: Any) -> Description:
    dtype = column.dtype
    if isinstance(arrow := _describe_arrow(getattr(dtype, "pyarrow_dtype", None)), list):
        return {"dtype": _name(dtype), "arrow": arrow}
    if not hasattr(dtype, "categories"):
        return {"dtype": _name(dtype)}
    # There can be too many categories to list, but those of `astype("category")` follow from the cells.
    with contextlib.suppress(TypeError, ValueError):
        inferred = column.astype(dtype.categories.dtype).astype("category").dtype.categories
        if _is_same(inferred, dtype.categories):
            return {"categories": _name(inferred.dtype), "ordered": dtype.ordered}
    return {"categories": pack(dtype.categories), "ordered": dtype.ordered}


def _describe_arrow(arrow: Any) -> Any:
    """The name of an Arrow type, or a list of the function that creates the type, and its arguments."""
    if (name := type(arrow).__name__) == "StructType":
        return ["struct", {field.name: _describe_arrow(field.type) for field in arrow}]
    if name in _ARROW:
        return [_ARROW[name][0], *(_describe_arrow(getattr(arrow, it)) for it in _ARROW[name][1:])]
    return arrow if isinstance(arrow, int) else "utf8" if str(arrow) == "string" else str(arrow)


def _arrow_type(described: Any) -> Any:
    arrow = sys.modules["pyarrow"]
    match described:
        case str():
            return sys.modules["pandas"].api.types.pandas_dtype(f"{described}[pyarrow]").pyarrow_dtype
        case ["struct", fields]:
            return arrow.struct({name: _arrow_type(it) for name, it in fields.items()})
        case [function, *arguments] if any(function == known[0] for known in _ARROW.values()):
            return getattr(arrow, function)(*map(_arrow_type, arguments))
    return described


def _name(dtype: Any) -> str:
    # pandas would read these two names as other dtypes.
    if str(dtype) == "string":
        return f"string[{dtype.storage}]"
    return "utf8[pyarrow]" if str(dtype) == "string[pyarrow]" else str(dtype)


def _with_dtype(column: Any, name: str) -> Any:
    # The type of text and its missing value differ between releases of pandas.
    return column.astype(sys.modules["pandas"].Series([""]).dtype if name == "str" else name)


def _patches(cells: list[Any], kinds: list[str], sent: list[Any], usual: str, *, is_object: bool) -> Any:
    """The position, kind and JSON of each cell that would be misread."""
    patches, read = [], _table_cells.reader(usual)
    for n, (cell, kind, form) in enumerate(zip(cells, kinds, sent, strict=True)):
        if kind == "Timedelta" and (usual != kind or read(form) != cell):
            # Its seconds are rounded.
            patches.append((n, "duration", str(cell)))
        elif kind == "NaTType" and usual.startswith(("Timestamp", "Timedelta", "Period")):
            continue
        elif kind != usual and not (_is_missing(form) and (kind == JSON or not is_object)):
            patches.append((n, kind, form))
    return patches


def _is_missing(cell: Any) -> bool:
    return cell is None or (type(cell) is float and cell != cell)  # noqa: PLR0124
