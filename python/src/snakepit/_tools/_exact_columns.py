"""Finds a dtype that holds the cells of a column, where the one that its library has guessed would not."""

from __future__ import annotations

import array
import contextlib
import itertools
import math
import operator
import sys
from collections.abc import Callable
from typing import Any, Final, Literal

# From here on, floats skip integers.
_FLOAT_LIMIT: Final = 2.0**53
_INTEGERS: Final = {
    "Int64": range(-(2**63), 2**63),
    "UInt64": range(2**64),
    "Int128": range(-(2**127), 2**127),
}
_OTHERS: Final = {str: "String", bool: "Boolean", bytes: "Binary"}
# In a shorter column, looking at each cell is faster than asking Polars for the doubtful ones.
_SCANNED_MAX: Final = 5000


class _NoDtypeError(Exception):
    """No dtype of Polars holds these cells."""


def by_key(maps: list[dict[str, Any]]) -> dict[str, list[Any]]:
    """The columns of a list of maps. A missing key becomes None."""
    # Usually all maps have the same keys, and collecting them would take as long as reading the cells.
    if maps and sum(map(len, maps)) == len(maps[0]) * len(maps):
        with contextlib.suppress(KeyError):
            return {key: list(map(operator.itemgetter(key), maps)) for key in maps[0]}
    return {key: [it.get(key) for it in maps] for key in dict.fromkeys(itertools.chain.from_iterable(maps))}


def unrounded(column: Any, get_cells: Callable[[], list[Any]]) -> Any:
    """The exact array for a pandas Series or Index, if it has rounded an integer; otherwise None."""
    if column.dtype != "float64" or not (abs(column.to_numpy()) >= _FLOAT_LIMIT).any():
        return None
    if not _would_round(cells := get_cells()):
        return None
    cells = _without_nan(cells)
    present = [cell for cell in cells if cell is not None]
    is_whole = all(type(cell) is int for cell in present)
    dtype = _integer_type(present, ["Int64", "UInt64"]) if is_whole else None
    return sys.modules["pandas"].Series(cells, dtype=object).astype(dtype or object).array


def polars_series(
    name: str, cells: list[Any], guess: Any
) -> tuple[Any, Literal["guessed", "corrected", "lossy"]]:
    """A Series, and how it got its dtype. Without a `guess`, Polars makes one from the cells."""
    polars, series = sys.modules["polars"], None
    make = polars.Series
    with contextlib.suppress(Exception):
        # Polars is slower with the dtype of a list than without it.
        series = make(name, cells, dtype=None if isinstance(guess, polars.List) else guess)
        guess = series.dtype if guess is None else guess
    is_made = series is not None and series.dtype == guess
    with contextlib.suppress(_NoDtypeError):
        if is_made and _is_plainly_exact(series, cells):
            return series, "guessed"
        dtype = _dtype(cells, guess)
        if not is_made or dtype != guess:
            series = make(name, cells, dtype=dtype, strict=False)
        return series, "guessed" if dtype == guess else "corrected"
    # pandas sends NaN for missing text.
    cells = _without_nan(cells)
    try:
        return make(name, cells, dtype=_dtype(cells, None), strict=False), "corrected"
    except _NoDtypeError:
        pass
    try:
        return make(name, cells, strict=False), "lossy"
    except Exception:
        return make(name, cells, dtype=polars.Object), "lossy"


def _is_plainly_exact(series: Any, cells: list[Any]) -> bool:
    """A shortcut for flat columns. Their strict constructor only rounds, and takes booleans for numbers."""
    polars = sys.modules["polars"]
    if series.dtype in (polars.String, polars.Boolean):
        return True
    if series.dtype not in (polars.Int64, polars.Float64):
        return False
    nulls: int = series.null_count()
    if len(cells) > _SCANNED_MAX:
        is_doubtful = (series == 0) | (series == 1)
        if series.dtype == polars.Float64:
            is_doubtful |= series.abs() >= _FLOAT_LIMIT
        if is_doubtful.sum() < len(cells) // 4:
            cells, nulls = [cells[n] for n in is_doubtful.arg_true().to_list()], 0
    kinds = list(map(type, cells))
    if series.dtype == polars.Int64:
        return kinds.count(int) + nulls == len(kinds)
    return kinds.count(float) + nulls == len(kinds) or (bool not in kinds and not _would_round(cells))


def _dtype(cells: list[Any], guess: Any) -> Any:
    """The dtype of Polars that holds all cells: `guess`, if it does."""
    polars, kinds = sys.modules["polars"], set(map(type, cells)) - {type(None)}
    if not kinds:
        return polars.Null() if guess is None else guess
    if kinds <= {int, float}:
        return _number_dtype(cells, kinds, guess)
    if len(kinds) > 1:
        raise _NoDtypeError
    [kind] = kinds
    if kind is list:
        items = list(itertools.chain.from_iterable(filter(None, cells)))
        return polars.List(_dtype(items, guess.inner if isinstance(guess, polars.List) else None))
    if kind is dict:
        guesses = guess.to_schema() if isinstance(guess, polars.Struct) else {}
        fields: dict[str, list[Any]] = {key: [] for key in guesses}
        fields |= by_key(list(filter(None, cells)))
        return polars.Struct({key: _dtype(items, guesses.get(key)) for key, items in fields.items()})
    # Anything else is no JSON, such as an array.
    return getattr(polars, _OTHERS[kind])() if kind in _OTHERS else guess


def _number_dtype(cells: list[Any], kinds: set[type], guess: Any) -> Any:
    polars, guessed = sys.modules["polars"], str(guess)
    if kinds == {int} and guessed == "Int64":
        with contextlib.suppress(OverflowError):
            array.array("q", filter(None, cells))
            return guess
    if guessed != "Float64" and (float not in kinds or guessed in _INTEGERS):
        present = [cell for cell in cells if cell is not None]
        names = [name for name in (guessed, *_INTEGERS) if name in _INTEGERS and hasattr(polars, name)]
        is_whole = float not in kinds or all(cell % 1 == 0 for cell in present)
        if is_whole and (name := _integer_type(present, names)):
            return getattr(polars, name)()
    if int in kinds and _would_round(cells):
        raise _NoDtypeError
    return polars.Float64()


def _integer_type(numbers: list[Any], names: list[str]) -> str | None:
    low, high = int(min(numbers)), int(max(numbers))
    return next((name for name in names if low in _INTEGERS[name] and high in _INTEGERS[name]), None)


def _would_round(cells: list[Any]) -> bool:
    """Whether an integer among the cells has no equal float."""
    try:
        return any(type(cell) is int and float(cell) != cell for cell in cells)
    except OverflowError:
        return True


def _without_nan(cells: list[Any]) -> list[Any]:
    return [None if type(cell) is float and math.isnan(cell) else cell for cell in cells]
