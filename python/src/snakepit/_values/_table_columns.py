"""Restores a pandas column, or one level of labels, from its JSON and a short description.

The description is a map. It has the `dtype`, the `kind` of most cells, and `patches` for the cells whose JSON
can't be read as that kind. A categorical has `categories` and `ordered` in place of a dtype.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import sys
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from snakepit._values import _encoding

Description = dict[str, Any]

# The kind of cells that are their own JSON.
_JSON: Final = "json"
# The kind of a column whose times pandas can parse all at once.
_TIMES: Final = "times"
_JSON_TYPES: Final = frozenset((type(None), bool, int, float, str, bytes, list, dict))
_MISSING_TYPES: Final = ("NoneType", "NAType", "NaTType")
_CLOSED: Final = {"(]": "right", "[)": "left", "[]": "both", "()": "neither"}
_READERS: Final[dict[str, Callable[[Any], Any]]] = {
    "Decimal": Decimal,
    "UUID": UUID,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timedelta": lambda seconds: timedelta(seconds=float(seconds)),
    "tuple": tuple,
    # The keys of a map are text.
    "number": json.loads,
}


def describe(column: Any, sent: list[Any], *, are_keys: bool = False, patches: bool = True) -> Description:
    """What the JSON of a Series or Index lacks. The result has `lossy` if it can't restore the column."""
    described = _describe_dtype(column, patches)
    if _is_plain(column.dtype):
        return described | {"kind": "number" if are_keys else _JSON}
    # These common dtypes rarely need a look at each cell, which is slow.
    if (name := described.get("dtype", "")).startswith(("datetime64", "str")):
        quick = described | {"kind": _JSON if name.startswith("str") else _TIMES}
        with contextlib.suppress(Exception):
            if is_same(column, restore(sent, quick)):
                return quick
    with contextlib.suppress(Exception):
        cells = column.tolist()
        kinds = [_kind(cell, are_keys) for cell in cells]
        counts = collections.Counter(kind for kind in kinds if kind != _JSON and kind not in _MISSING_TYPES)
        is_text = str in map(type, cells)
        described["kind"] = usual = counts.most_common(1)[0][0] if counts and not is_text else _JSON
        if patches:
            described["patches"] = _patches(cells, kinds, sent, usual, is_object=column.dtype == object)
        if is_same(column, restore(sent, described)):
            return described
    return described | {"lossy": True}


def restore(sent: list[Any], described: Description) -> Any:
    """The Series with these cells. Raises whatever pandas raises."""
    pandas, kind = sys.modules["pandas"], described["kind"]
    if kind == _TIMES:
        dtype = described["dtype"]
        return pandas.Series(pandas.to_datetime(sent, utc="," in dtype, format="ISO8601")).astype(dtype)
    patches = {position: _reader(own)(cell) for position, own, cell in described.get("patches", ())}
    if kind != _JSON or patches:
        read = _reader(kind)
        sent = [
            patches[n] if n in patches else cell if _is_missing(cell) else read(cell)
            for n, cell in enumerate(sent)
        ]
    # Begin with objects, because pandas would convert whole numbers to floats if some are missing.
    column = pandas.Series(sent, dtype=object)
    if "categories" not in described:
        return _with_dtype(column, described["dtype"])
    if isinstance(categories := described["categories"], str):
        return _with_dtype(column, categories).astype(pandas.CategoricalDtype(ordered=described["ordered"]))
    labels = as_index(unpack(categories))
    return column.astype(pandas.CategoricalDtype(labels, described["ordered"]))


def pack(column: Any) -> Description:
    """A description that also has the cells, for what is not part of a table's JSON."""
    sent = _encoding.decode_json(_encoding.encode_json(column.tolist()))
    return describe(column, sent) | {"cells": sent}


def unpack(packed: Description) -> Any:
    """The reverse of `pack`."""
    return restore(packed["cells"], packed)


def as_index(column: Any) -> Any:
    """The same cells as an Index, whose dtype pandas would otherwise infer again."""
    return sys.modules["pandas"].Index(column, dtype=column.dtype, tupleize_cols=False)


def is_same(column: Any, other: Any) -> bool:
    """Whether two columns have the same dtype and cells, whatever their labels."""
    series = sys.modules["pandas"].Series
    first, second = (series(it, dtype=it.dtype).reset_index(drop=True) for it in (column, other))
    return bool(first.dtype == second.dtype and first.equals(second))


def _is_plain(dtype: Any) -> bool:
    return isinstance(dtype, sys.modules["numpy"].dtype) and dtype.kind in "biuf"


def _describe_dtype(column: Any, patches: bool) -> Description:
    dtype = column.dtype
    if not hasattr(dtype, "categories"):
        return {"dtype": _name(dtype)}
    # There can be too many categories to list, but those of `astype("category")` follow from the cells.
    with contextlib.suppress(TypeError, ValueError):
        inferred = column.astype(dtype.categories.dtype).astype("category").dtype.categories
        if is_same(inferred, dtype.categories):
            return {"categories": _name(inferred.dtype), "ordered": dtype.ordered}
    # A filter keeps the categories of the rows that it removes, and the caller may have no right to those.
    if not dtype.ordered and column.nunique() < len(dtype.categories):
        return {"categories": _name(dtype.categories.dtype), "ordered": False}
    if not patches:
        return {"dtype": "object"}
    return {"categories": pack(dtype.categories), "ordered": dtype.ordered}


def _name(dtype: Any) -> str:
    # pandas would read these two names as other dtypes.
    if str(dtype) == "string":
        return f"string[{dtype.storage}]"
    return "utf8[pyarrow]" if str(dtype) == "string[pyarrow]" else str(dtype)


def _with_dtype(column: Any, name: str) -> Any:
    # The type of text and its missing value differ between releases of pandas.
    return column.astype(sys.modules["pandas"].Series([""]).dtype if name == "str" else name)


def _kind(cell: Any, is_key: bool) -> str:
    """The name of a cell's class, and after a colon what else its JSON lacks."""
    kind = type(cell)
    if kind in _JSON_TYPES:
        return "number" if is_key and kind is not str else _JSON
    if isinstance(cell, datetime):
        zone = getattr(cell.tzinfo, "key", None) or getattr(cell.tzinfo, "zone", None)
        return f"{kind.__name__}:{zone}" if zone else kind.__name__
    if kind.__name__ == "Period":
        return f"Period:{cell.freqstr}"
    if kind.__module__ == "numpy" and kind.__name__ != "ndarray":
        return _kind(cell.item(), is_key)
    return f"ndarray:{cell.dtype}" if kind.__name__ == "ndarray" else kind.__name__


def _patches(cells: list[Any], kinds: list[str], sent: list[Any], usual: str, *, is_object: bool) -> Any:
    """The position, kind and JSON of each cell that would be misread."""
    patches, read = [], _reader(usual)
    for n, (cell, kind, form) in enumerate(zip(cells, kinds, sent, strict=True)):
        if kind == "Timedelta" and (usual != kind or read(form) != cell):
            # Its seconds are rounded.
            patches.append((n, "duration", str(cell)))
        elif kind == "NaTType" and usual.startswith(("Timestamp", "Timedelta", "Period")):
            continue
        elif kind != usual and not (_is_missing(form) and (kind == _JSON or not is_object)):
            patches.append((n, kind, form))
    return patches


def _is_missing(cell: Any) -> bool:
    return cell is None or (type(cell) is float and cell != cell)  # noqa: PLR0124


@functools.lru_cache(maxsize=256)
def _reader(kind: str) -> Callable[[Any], Any]:
    """What creates a cell from its JSON. Cells of unknown classes stay JSON."""
    pandas = sys.modules["pandas"]
    name, _, detail = kind.partition(":")

    def in_zone(moment: Any) -> Any:
        return moment.astimezone(ZoneInfo(detail)) if detail and moment is not pandas.NaT else moment

    readers: dict[str, Callable[[Any], Any]] = {
        "NAType": lambda _: pandas.NA,
        "NaTType": lambda _: pandas.NaT,
        "Interval": _interval,
        "Period": lambda text: pandas.Period(text, detail),
        "Timedelta": lambda it: pandas.NaT if it == "NaT" else pandas.Timedelta(round(float(it) * 1e6), "us"),
        "Timestamp": lambda text: in_zone(pandas.Timestamp(text)),
        "datetime": lambda text: in_zone(datetime.fromisoformat(text)),
        "duration": pandas.Timedelta,
        "ndarray": lambda items: sys.modules["numpy"].array(items, detail),
    }
    return (_READERS | readers).get(name, lambda cell: cell)


def _interval(text: str) -> Any:
    left, right = map(_bound, text[1:-1].split(", "))
    return sys.modules["pandas"].Interval(left, right, _CLOSED[text[0] + text[-1]])


def _bound(text: str) -> Any:
    for read in (int, float):
        with contextlib.suppress(ValueError):
            return read(text)
    return sys.modules["pandas"].Timestamp(text)
