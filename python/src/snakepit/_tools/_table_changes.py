"""Warns when a table arrives with other cells, dtypes or labels than it was sent with."""

from __future__ import annotations

import functools
import logging
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from snakepit._running import Running, current
from snakepit._values import _table_columns, _table_types

_COLUMNS_MAX: Final = 5
_CHANGES: Final = "changes its values or dtypes as JSON"
# The dtypes of Polars whose cells become other Python objects as JSON. Quoted names are those of fields.
_LOSSY_DTYPE: Final = re.compile(r"(?<!')\b(Date|Datetime|Time|Duration|Decimal|Object)\b(?!')")


def compare(given: Any, arrived: Any, source: str) -> None:
    """Warn if two tables differ. Names and frequencies don't count, because values.md says they are lost."""
    name = _table_types.name_of(given)
    if name != _table_types.name_of(arrived):
        _report(source, f"arrives as a {type(arrived).__name__}")
        return
    is_index = name == "pandas.Index"
    first, second = ([] if is_index else _columns(it) for it in (given, arrived))
    is_polars = name.startswith("polars")
    axes = (
        [] if is_polars else [(given, arrived)] if is_index else [*zip(given.axes, arrived.axes, strict=True)]
    )

    def differs(is_same: Callable[[Any, Any], bool], n: int | None) -> bool:
        if n is None:
            return not all(_has_same_labels(*pair, is_same) for pair in axes)
        return n >= len(second) or not is_same(first[n], second[n])

    # The cells of Polars only change together with their dtype.
    is_same = _has_same_dtype if is_polars else _table_columns.is_same
    changed = [n for n in (*range(len(first)), None) if differs(is_same, n)]
    warn(given, changed, source, is_loss=functools.partial(differs, _has_same_cells))


def compare_dtypes(dtypes: list[str], arrived: Any, source: str) -> None:
    """Warn if a Polars table has other dtypes than these."""

    def is_loss(n: Any) -> bool:
        return bool(_LOSSY_DTYPE.search(dtypes[n])) and _columns(arrived)[n].null_count() < len(arrived)

    pairs = zip(dtypes, _table_types.polars_dtypes(arrived), strict=False)
    warn(arrived, [n for n, (given, got) in enumerate(pairs) if given != got], source, is_loss=is_loss)


def warn(
    table: Any,
    changed: Sequence[int | None],
    source: str,
    *,
    is_loss: Callable[[int | None], bool] = lambda _: True,
) -> None:
    """Warn of the columns at these positions, if any. None stands for the labels.

    A job has room for few warnings, so it gets only those columns whose cells or their Python types change.
    """
    if changed and source:
        _log(_message(source, f"{_CHANGES}: {describe(table, changed)}"))
        if _job_call() is not None and len(table) and (lost := list(filter(is_loss, changed))):
            _note_loss(source, f"{_CHANGES}: {describe(table, lost)}")


def describe(table: Any, changed: Sequence[int | None]) -> str:
    """Name the columns at these positions."""
    if not changed:
        return ""
    positions = sorted({n for n in changed if n is not None})
    names = list(table.columns) if _table_types.name_of(table).endswith("DataFrame") else [table.name]
    # The worker's log must not have data of a sealed session, and the names of columns can be data.
    is_sealed = (call := current.get()) is not None and call.is_sealed
    parts = [
        f"column {n}" if is_sealed or names[n] is None or not str(names[n]) else f"column {str(names[n])!r}"
        for n in positions[:_COLUMNS_MAX]
    ]
    if len(positions) > _COLUMNS_MAX:
        parts.append(f"{len(positions) - _COLUMNS_MAX} more")
    if None in changed:
        parts.append("the labels")
    return ", ".join(parts)


def warn_of_all(source: str) -> None:
    """Warn of a table whose description is of no use."""
    _report(source, "may change its values or dtypes as JSON")


def _report(source: str, problem: str) -> None:
    """Warn in the log, and on the running job. A change without a source is reported elsewhere."""
    if source:
        _log(_message(source, problem))
        _note_loss(source, problem)


def _message(source: str, problem: str) -> str:
    return f"a table in {source} {problem}; hint: send the table as Parquet bytes"


def _note_loss(source: str, problem: str) -> None:
    if (call := _job_call()) is not None:
        call.note_loss(_message(source, problem), f"a table in {source} ")


def _job_call() -> Running | None:
    return call if (call := current.get()) is not None and call.job is not None else None


def _columns(table: Any) -> list[Any]:
    name = _table_types.name_of(table)
    if not name.endswith("DataFrame"):
        return [table]
    return list(table.get_columns()) if name.startswith("polars") else [it for _, it in table.items()]


def _has_same_labels(given: Any, arrived: Any, is_same: Callable[[Any, Any], bool]) -> bool:
    if given.nlevels != arrived.nlevels or not len(given):
        return not len(given) and not len(arrived)
    return all(is_same(given.get_level_values(n), arrived.get_level_values(n)) for n in range(given.nlevels))


def _has_same_dtype(given: Any, arrived: Any) -> bool:
    return str(given.dtype) == str(arrived.dtype)


def _has_same_cells(given: Any, arrived: Any) -> bool:
    """Whether two columns have equal cells of the same Python types. All missing values are alike."""

    def cells(column: Any) -> list[Any]:
        return [None if _is_missing(cell) else (type(cell), cell) for cell in column.to_list()]

    try:
        return cells(given) == cells(arrived)
    except (TypeError, ValueError):
        # Arrays can't be compared like this, and don't survive JSON.
        return False


def _is_missing(cell: Any) -> bool:
    is_nan = isinstance(cell, float) and math.isnan(cell)
    return cell is None or is_nan or type(cell).__name__ in ("NAType", "NaTType")


# With the cache, a call that is made again and again is reported once.
@functools.lru_cache(maxsize=256)
def _log(message: str) -> None:
    # This is no `warnings.warn`, which ends programs that treat warnings as errors.
    logging.getLogger("snakepit.worker").warning("%s", message)
