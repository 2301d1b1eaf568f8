"""Restores the cells of a pandas column from their JSON.

A cell's kind is the name of its class, and after a colon what else its JSON lacks. For a container, that is
the kind of all its items, or a JSON list with the kind of each.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import sys
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

# The kind of cells that are their own JSON.
JSON: Final = "json"
_SCALARS: Final = frozenset((type(None), bool, int, float, str, bytes))
_CLOSED: Final = {"(]": "right", "[)": "left", "[]": "both", "()": "neither"}
_READERS: Final[dict[str, Callable[[Any], Any]]] = {
    "Decimal": Decimal,
    "PosixPath": Path,
    "UUID": UUID,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timedelta": lambda seconds: timedelta(seconds=float(seconds)),
    # The keys of a map are text.
    "number": json.loads,
}
_CONTAINERS: Final[dict[str, Callable[[Any], Any]]] = {
    **{kind.__name__: kind for kind in (list, tuple, set, frozenset)},
    "objects": lambda items: sys.modules["numpy"].fromiter(items, object),
}


def kind_of(cell: Any, is_key: bool = False) -> str:
    """The kind of a cell, or of a label that is the key of a map."""
    kind = type(cell)
    if kind in _SCALARS:
        return "number" if is_key and kind is not str else JSON
    name = kind.__name__
    if isinstance(cell, datetime):
        zone = getattr(cell.tzinfo, "key", None) or getattr(cell.tzinfo, "zone", None)
        return f"{name}:{zone}" if zone else name
    if name == "ndarray":
        return _container_kind("objects", cell) if cell.dtype == object else f"ndarray:{cell.dtype}"
    if kind is dict or name in _CONTAINERS:
        return _container_kind(name, cell.values() if kind is dict else cell)
    if name == "Period":
        return f"Period:{cell.freqstr}"
    return kind_of(cell.item(), is_key) if kind.__module__ == "numpy" and name != "longdouble" else name


def _container_kind(name: str, items: Iterable[Any]) -> str:
    if _SCALARS.issuperset(map(type, items)) or {JSON}.issuperset(kinds := list(map(kind_of, items))):
        return JSON if name in ("list", "dict") else name
    present = {kind for kind, item in zip(kinds, items, strict=True) if item is not None}
    return f"{name}:{present.pop() if len(present) == 1 else json.dumps(kinds)}"


@functools.lru_cache(maxsize=256)
def reader(kind: str) -> Callable[[Any], Any]:
    """What creates a cell from its JSON. Cells of unknown classes stay JSON."""
    pandas = sys.modules["pandas"]
    name, _, detail = kind.partition(":")

    def in_zone(moment: Any) -> Any:
        return moment.astimezone(ZoneInfo(detail)) if detail and moment is not pandas.NaT else moment

    def items(forms: Iterable[Any]) -> list[Any]:
        kinds = json.loads(detail) if detail.startswith("[") else itertools.repeat(detail)
        return [None if it is None and own != "NAType" else reader(own)(it) for own, it in zip(kinds, forms)]  # noqa: B905

    if name in _CONTAINERS:
        return lambda forms: _CONTAINERS[name](items(forms) if detail else forms)
    readers: dict[str, Callable[[Any], Any]] = {
        "NAType": lambda _: pandas.NA,
        "NaTType": lambda _: pandas.NaT,
        "Interval": _interval,
        "Period": lambda text: pandas.Period(text, detail),
        "Timedelta": lambda it: pandas.NaT if it == "NaT" else pandas.Timedelta(round(float(it) * 1e6), "us"),
        "Timestamp": lambda text: in_zone(pandas.Timestamp(text)),
        "datetime": lambda text: in_zone(datetime.fromisoformat(text)),
        "dict": lambda form: dict(zip(form, items(form.values()), strict=True)),
        "duration": pandas.Timedelta,
        "ndarray": lambda form: sys.modules["numpy"].array(form, detail),
    }
    return (_READERS | readers).get(name, lambda cell: cell)


def is_same(cell: Any, other: Any) -> bool:
    """Like `==`, but missing values equal themselves, also inside containers and arrays."""
    if isinstance(cell, dict):
        return isinstance(other, dict) and is_same(list(cell.items()), list(other.items()))
    if isinstance(cell, (list, tuple, sys.modules["numpy"].ndarray)):
        return isinstance(cell, type(other)) and len(cell) == len(other) and all(map(is_same, cell, other))
    return bool(cell is other or cell == other or (cell != cell and other != other))  # noqa: PLR0124


def _interval(text: str) -> Any:
    left, right = map(_bound, text[1:-1].split(", "))
    return sys.modules["pandas"].Interval(left, right, _CLOSED[text[0] + text[-1]])


def _bound(text: str) -> Any:
    for read in (int, float):
        with contextlib.suppress(ValueError):
            return read(text)
    pandas = sys.modules["pandas"]
    return pandas.Timedelta(text) if "days" in text else pandas.Timestamp(text)
