"""What the forms of arguments lack: the types of tables and arrays, and the names of time zones.

This metadata of a call must never change: it is part of the digests of stored jobs, and workers of 0.10.0
read nothing else. `_tools/_descriptions.py` has the complete description of tables and arrays.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from collections.abc import Collection, Container, Mapping
from datetime import datetime
from typing import Any, Final

from snakepit._values import _arrays, _encoding
from snakepit.errors import Invalid

# The key in the metadata of a call is this text and the name of the argument.
PREFIX: Final = "types:"
# The same for the result of `dtypes_in`.
DTYPES_PREFIX: Final = "dtypes:"
# Nodes add this key for callers that use HTTP or MCP.
READS_JSON: Final = "snakepit_reads_json"
# Stands for all keys or indexes.
EACH: Final = "*"

_DTYPES_BYTES_MAX: Final = 64 << 10
_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))


class TypedMap(dict[str, Any]):
    """The form of a map or table, and its description or original."""

    types: Any


class TypedList(list[Any]):
    """The same for a list, an array or an index."""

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


def dtypes_in(value: object) -> str:
    """The dtypes of the arrays that become lists in the form of a value, as JSON; empty if there are none.

    A container is a map from the keys or indexes of its parts to their descriptions.
    """
    # A whole array of numpy is raw, or `describe` has its dtype.
    if "numpy" not in sys.modules or type(value).__module__ == "numpy":
        return ""
    found = _dtypes(value)
    text = json.dumps(found, separators=(",", ":")) if found else ""
    return text if len(text) <= _DTYPES_BYTES_MAX else ""


def _dtypes(value: Any) -> Any:
    keys: Collection[Any]
    items: Collection[Any]
    if isinstance(value, dict):
        keys, items = value.keys(), value.values()
    elif isinstance(value, (list, tuple)):
        keys, items = range(len(value)), value
    elif type(value).__name__ in ("ndarray", "Tensor"):
        dtype = str(getattr(value, "dtype", "")).removeprefix("torch.")
        return dtype if dtype in _arrays.DTYPES else _numpy_type(value)
    elif dataclasses.is_dataclass(type(value)):
        return _dtypes({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    else:
        return None
    if all(kind in _SCALARS or hasattr(kind, "__pydantic_root_model__") for kind in set(map(type, items))):
        return None
    pairs = zip(keys, items, strict=True)
    found = {str(key): part for key, item in pairs if type(item) not in _SCALARS and (part := _dtypes(item))}
    first = next(iter(found.values()), None)
    is_uniform = len(found) == len(items) and all(part == first for part in found.values())
    return {EACH: first} if is_uniform else found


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
