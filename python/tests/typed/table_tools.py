"""Tools that return tables."""

from collections.abc import Generator

import pandas as pd

from snakepit import tool


@tool
def score(rows: pd.DataFrame) -> pd.Series:
    return rows["x"] * 2


@tool
def echo(rows: pd.DataFrame) -> pd.DataFrame:
    return rows


@tool
def repeat(rows: pd.DataFrame) -> Generator[pd.DataFrame, None, pd.DataFrame]:
    yield rows
    return rows
