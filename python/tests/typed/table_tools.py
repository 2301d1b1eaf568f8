"""Tools that return tables."""

from collections.abc import Generator

import numpy as np
import pandas as pd
import polars as pl

from snakepit import tool


@tool
def score(rows: pd.DataFrame) -> pd.Series:
    return rows["x"] * 2


@tool
def echo(rows: pd.DataFrame) -> pd.DataFrame:
    return rows


@tool
def echo_parts(parts: tuple[pl.DataFrame, np.ndarray]) -> tuple[pl.DataFrame, np.ndarray]:
    return parts


@tool
def repeat(rows: pd.DataFrame) -> Generator[pd.DataFrame, None, pd.DataFrame]:
    yield rows
    return rows
