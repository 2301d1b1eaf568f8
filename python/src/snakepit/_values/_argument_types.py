"""What the forms of arguments lack: the types of tables and arrays, and the names of time zones.

The client sends it as metadata of the call. A tool whose parameter is annotated with the type of the argument
gets the same value again. Other receivers ignore the metadata.
"""

from __future__ import annotations

import sys
from collections.abc import Container, Mapping
from datetime import datetime
from typing import Any, Final

from snakepit._values import _encoding
from snakepit.errors import Invalid

# The key in the metadata of a call is this text and the name of the argument.
PREFIX: Final = "types:"


class TypedMap(dict[str, Any]):
    """The form of a table, and the types that belong to it."""

    types: Any


class TypedList(list[Any]):
    """The form of an array of dates or of an index, and the types that belong to it."""

    types: Any


class TypedText(str):
    """The form of a date and time, and the name of its time zone."""

    types: Any


_TYPED: Final[dict[Any, Any]] = {dict: TypedMap, list: TypedList, str: TypedText}
_PLAIN: Final[dict[Any, Any]] = {typed: plain for plain, typed in _TYPED.items()}


def attach(arguments: dict[str, Any], metadata: Mapping[str, str], names: Container[str]) -> list[str]:
    """Attach the metadata to the arguments with these names. Returns the names of the changed arguments."""
    changed = []
    # Reading the values of a protobuf map is slow, and few calls have such keys.
    for key in metadata:
        name = key.removeprefix(PREFIX)
        if name != key and name in names and type(value := arguments.get(name)) in _TYPED:
            arguments[name] = _TYPED[type(value)](value)
            arguments[name].types = _encoding.decode_json(metadata[key].encode())
            changed.append(name)
    return changed


def detach(arguments: dict[str, Any], names: list[str]) -> None:
    """Remove the metadata that no parameter needed."""
    for name in names:
        value = arguments[name]
        arguments[name] = _PLAIN[type(value)](value) if type(value) in _PLAIN else value


def describe(value: object) -> str:
    """What the form of a value lacks, as JSON; empty if it lacks nothing."""
    types = _zone(value) if isinstance(value, datetime) else _numpy_type(value) or _pandas_types(value)
    try:
        return _encoding.encode_json(types).decode() if types else ""
    except Invalid:
        # A name or category has no form. The table arrives without types.
        return ""


def _zone(value: datetime) -> str:
    """The name of the time zone. It differs between `zoneinfo` and `pytz`."""
    name = getattr(value.tzinfo, "key", None) or getattr(value.tzinfo, "zone", None)
    return name if isinstance(name, str) else ""


def _numpy_type(value: Any) -> str:
    numpy = sys.modules.get("numpy")
    has_dates = numpy is not None and isinstance(value, numpy.ndarray) and value.dtype.kind in "mM"
    return str(value.dtype) if has_dates else ""


def _pandas_types(value: Any) -> dict[str, Any]:
    pandas = sys.modules.get("pandas")
    if pandas is None:
        return {}
    if isinstance(value, pandas.Index):
        return {"index_levels": _levels(value)}
    if isinstance(value, pandas.Series):
        value = value.to_frame(value.name)
    if not isinstance(value, pandas.DataFrame):
        return {}
    return {
        "types": [_type(value.iloc[:, n]) for n in range(value.shape[1])],
        # In the form, they are text.
        "columns": value.columns.tolist(),
        "column_levels": _levels(value.columns),
        "index_levels": _levels(value.index),
    }


def _levels(labels: Any) -> list[tuple[Any, Any]]:
    """The name and the type of each level."""
    return [(labels.names[n], _type(labels.get_level_values(n))) for n in range(labels.nlevels)]


def _type(column: Any) -> Any:
    """The name of a type; for categories, also their order."""
    dtype = column.dtype
    if hasattr(dtype, "categories"):
        return {"categories": dtype.categories.tolist(), "ordered": dtype.ordered}
    return str(dtype)
