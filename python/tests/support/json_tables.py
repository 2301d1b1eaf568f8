"""Generates the JSON of tables as other languages write it, and compares tables with it."""

import math
import os
import random
from collections.abc import Callable
from typing import Any

Columns = dict[str, list[Any]]

ID = 1234567890123456789
_CELLS: dict[str, Callable[[random.Random], Any]] = {
    "null": lambda _: None,
    "whole": lambda it: it.randrange(-2, 100),
    "whole float": lambda it: float(it.randrange(100)),
    "price": lambda it: it.randrange(10_000) / 100,
    "id": lambda it: ID + it.randrange(1000),
    "unsigned": lambda it: 2**63 + it.randrange(1000),
    "text": lambda it: it.choice(["", "a", "007", "2027-01-04", "NaN"]),
    "flag": lambda it: it.random() < 0.5,
    "wholes": lambda it: [it.randrange(9)] * it.randrange(3),
    "prices": lambda it: it.sample([1, 2.5, None], 2),
    "map": lambda it: {"a": it.randrange(9)},
    "other map": lambda it: dict(it.sample([("a", 0.5), ("b", "x"), ("c", [ID])], 2)),
}
# Kinds that one dtype can hold together.
_FAMILIES = (
    ("whole", "whole float", "price"),
    ("whole", "id", "unsigned"),
    ("text",),
    ("flag",),
    ("wholes", "prices"),
    ("map", "other map"),
)


def generator(number: int) -> random.Random:
    seed = os.environ.get("SNAKEPIT_SEED", "1")
    print(f"SNAKEPIT_SEED={seed}")
    return random.Random(f"{seed} {number}")


def columns(source: random.Random, *, mixed: bool = False) -> Columns:
    """Each column begins with one kind of cell, and has others only later. With `mixed`, of any family."""
    count = source.choice([1, 2, 5, 150, 150, 6000])

    def column() -> list[Any]:
        kinds = [*(_CELLS if mixed else source.choice(_FAMILIES)), "null"]
        first, later = source.choice(kinds), source.choices(kinds, k=2)
        change = source.choice([1, count // 2, count - 1, source.randrange(count)])
        return [_CELLS[first if n < change else source.choice(later)](source) for n in range(count)]

    return {name: column() for name in "cab"[: source.randint(1, 3)]}


def _rows(table: Columns) -> list[list[Any]]:
    return [list(row) for row in zip(*table.values(), strict=True)]


def _split(table: Columns) -> dict[str, Any]:
    return {"columns": list(table), "index": list(range(len(_rows(table)))), "data": _rows(table)}


def _sparse_records(table: Columns) -> list[Any]:
    return [{name: it for name, it in zip(table, row, strict=True) if it is not None} for row in _rows(table)]


LAYOUTS: dict[str, Callable[[Columns], Any]] = {
    "columns": lambda table: table,
    "records": lambda table: [dict(zip(table, row, strict=True)) for row in _rows(table)],
    "sparse records": _sparse_records,
    "rows": _rows,
    "maps": lambda table: {name: {str(n): it for n, it in enumerate(cells)} for name, cells in table.items()},
    "split": _split,
    "tight": lambda table: _split(table) | {"index_names": [None], "column_names": [None]},
}


def normalized(cell: Any) -> Any:
    """A missing key, null and NaN become equal. `True` and 1 don't stay so."""
    if isinstance(cell, dict):
        return {key: it for key, item in cell.items() if (it := normalized(item)) is not None}
    if isinstance(cell, list):
        return list(map(normalized, cell))
    if type(cell).__name__ == "NAType" or (isinstance(cell, float) and math.isnan(cell)):
        return None
    return ("flag", cell) if isinstance(cell, bool) else cell


def has_cells(frame: Any, table: Columns, layout: str = "") -> bool:
    names = list(table) if layout == "rows" else frame.columns
    if len(names) != len(frame.columns):
        return False
    arrived = {name: frame[label].to_list() for name, label in zip(names, frame.columns, strict=True)}
    if layout == "sparse records":
        arrived = {name: [None] * len(cells) for name, cells in table.items()} | arrived
    return bool(normalized(arrived) == normalized(table))
