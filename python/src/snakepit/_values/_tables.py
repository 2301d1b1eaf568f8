"""Tables of pandas as values.

Normally, the form of a table is a map of maps: ``{column: {row: value}}``. It has no place for repeated
labels and for labels with several levels. Tables with such labels have the form that pandas calls `tight`:
``{"index": [...], "columns": [...], "data": [[...], ...], "index_names": [...], "column_names": [...]}``.
"""

from __future__ import annotations

from typing import Any, Final

TIGHT: Final = {"index", "columns", "data", "index_names", "column_names"}
_SCALARS: Final = frozenset({"NAType", "Period", "Interval"})


def needs_lists(value: Any) -> bool:
    """Whether the value is a table whose labels cannot be the keys of maps."""
    columns = getattr(value, "columns", None)
    if _is_ambiguous(columns) or _is_ambiguous(getattr(value, "index", None)):
        return True
    # Without columns, there are no maps for the labels of the rows.
    shape = getattr(value, "shape", None) if columns is not None else None
    return isinstance(shape, tuple) and shape[1:] == (0,) and shape[0] > 0


def with_lists(table: Any) -> dict[str, Any]:
    """The form with lists. Some releases of pandas warn that their own function would lose columns."""
    if callable(getattr(type(table), "to_frame", None)):
        table = table.to_frame(None)  # A series becomes a table with one column.
    columns = [table.iloc[:, n].tolist() for n in range(table.shape[1])]
    return {
        "index": table.index.tolist(),
        "columns": table.columns.tolist(),
        "data": [list(row) for row in zip(*columns, strict=True)] or [[] for _ in range(table.shape[0])],
        "index_names": list(table.index.names),
        "column_names": list(table.columns.names),
    }


def _is_ambiguous(labels: Any) -> bool:
    # Some objects have every attribute, so check the types.
    levels = getattr(labels, "nlevels", 1)
    # Even with one level, the labels of a MultiIndex are tuples.
    has_tuples = (isinstance(levels, int) and levels > 1) or (
        type(labels).__name__ == "MultiIndex" and len(labels)
    )
    return getattr(labels, "is_unique", True) is False or bool(has_tuples)


def is_scalar(kind: type) -> bool:
    """Whether a class is that of a label or cell without a form of its own."""
    return kind.__name__ in _SCALARS and kind.__module__.partition(".")[0] == "pandas"


def scalar_form(value: object) -> str | None:
    """The text of a period, such as a month, or of a range; None for `pandas.NA`."""
    return None if type(value).__name__ == "NAType" else str(value)
