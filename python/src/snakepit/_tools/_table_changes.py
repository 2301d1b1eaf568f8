"""Warns when a table arrives with other cells, dtypes or labels than it was sent with."""

from __future__ import annotations

import functools
import logging
from collections.abc import Sequence
from typing import Any, Final

from snakepit._running import current
from snakepit._values import _table_columns, _table_types

_COLUMNS_MAX: Final = 5


def compare(given: Any, arrived: Any, source: str) -> None:
    """Warn if two tables differ. Names and frequencies don't count, because values.md says they are lost."""
    name = _table_types.name_of(given)
    if name != _table_types.name_of(arrived):
        _report(source, f"arrives as a {type(arrived).__name__}")
    elif name.startswith("polars"):
        compare_dtypes(_table_types.polars_dtypes(given), arrived, source)
    elif name == "pandas.Index":
        warn(given, [] if _has_same_labels(given, arrived) else [None], source)
    else:
        first, second = _columns(given), _columns(arrived)
        changed: list[int | None] = [
            n for n, it in enumerate(first) if n >= len(second) or not _table_columns.is_same(it, second[n])
        ]
        if not all(map(_has_same_labels, given.axes, arrived.axes)):
            changed.append(None)
        warn(given, changed, source)


def compare_dtypes(dtypes: list[str], arrived: Any, source: str) -> None:
    """Warn if a Polars table has other dtypes. Its cells only change together with their dtype."""
    pairs = zip(dtypes, _table_types.polars_dtypes(arrived), strict=False)
    warn(arrived, [n for n, (given, got) in enumerate(pairs) if given != got], source)


def warn(table: Any, changed: Sequence[int | None], source: str) -> None:
    """Warn of the columns at these positions, if any. None stands for the labels."""
    if changed:
        _report(source, f"changes its values or dtypes as JSON: {describe(table, changed)}")


def announce(table: Any, changed: Sequence[int | None], source: str) -> None:
    """Tell a typed caller which columns have other types than in 0.8.0, because filters miss silently."""
    if changed:
        _log(
            f"a table in {source} keeps the tool's own types, where 0.8.0 delivered plain strings and "
            f"numbers: {describe(table, changed)}; hint: compare dates, decimals and UUIDs with such "
            "objects, not with strings"
        )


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
    if not source:
        return
    subject = f"a table in {source} "
    _log(message := f"{subject}{problem}; hint: send the table as Parquet bytes")
    if (call := current.get()) is not None and call.job is not None:
        call.note_loss(message, subject)


def _columns(table: Any) -> list[Any]:
    return [table] if table.ndim == 1 else [column for _, column in table.items()]


def _has_same_labels(given: Any, arrived: Any) -> bool:
    if given.nlevels != arrived.nlevels or not len(given):
        return not len(given) and not len(arrived)
    levels = ((given.get_level_values(n), arrived.get_level_values(n)) for n in range(given.nlevels))
    return all(_table_columns.is_same(*pair) for pair in levels)


# With the cache, a call that is made again and again is reported once.
@functools.lru_cache(maxsize=256)
def _log(message: str) -> None:
    # This is no `warnings.warn`, which ends programs that treat warnings as errors.
    logging.getLogger("snakepit.worker").warning("%s", message)
