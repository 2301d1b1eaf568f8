"""Generators that exist twice: as a plain tool, and as a durable tool whose name ends with `_job`."""

import datetime as dt
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from dataclasses import dataclass
from decimal import Decimal
from types import FunctionType
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
from numpy.typing import NDArray
from pydantic import BaseModel

from snakepit import durable, tool
from snakepit._values._chunks import StreamChunk

ID = 2**53 + 1
USERS = pd.DataFrame(
    {"id": pd.array([ID, None], "Int64"), "day": pd.to_datetime(["2026-01-01", None]), "zip": ["007", "1"]}
)
VECTOR = np.array([0.1, np.nan], "float32")
PAIRS: dict[str, tuple[Callable[..., Any], Callable[..., Any]]] = {}


class Order(BaseModel):
    day: dt.date
    price: Decimal
    data: bytes


@dataclass
class Batch:
    users: pd.DataFrame
    vector: NDArray[np.float32]


def twice(function: Any) -> Any:
    name = f"{function.__name__}_job"
    twin = FunctionType(function.__code__, globals(), name)
    twin.__annotations__, twin.__qualname__ = function.__annotations__, name
    globals()[name] = durable(twin)
    PAIRS[function.__name__] = tool(function), globals()[name]
    return PAIRS[function.__name__][0]


@twice
def frames() -> Generator[pd.DataFrame, None, pd.DataFrame]:
    yield USERS
    yield pd.DataFrame({"size": pd.Categorical(["s", "l"], ["s", "m", "l"], ordered=True)})
    return USERS


@twice
async def series() -> AsyncIterator[pd.Series | None]:
    yield USERS["id"]
    yield None


@twice
def polars_frames() -> Iterator[pl.DataFrame]:
    yield pl.DataFrame({"id": [ID, None], "zip": ["007", "1"]})


@twice
def arrays() -> Generator[np.ndarray, None, np.ndarray]:
    yield VECTOR
    yield np.zeros((0, 3), "uint8")
    return VECTOR


@twice
def nested_arrays() -> Generator[dict[str, Any], None, dict[str, np.ndarray]]:
    yield {"a": [1, VECTOR], "b": np.array([[2**64 - 1]], "uint64"), "c": np.zeros((0, 3), "bool")}
    yield {"a": [1, [0.5]], "__snakepit_array__": ["int8", [1]]}
    return {"vector": VECTOR}


@twice
def batches() -> Iterator[Batch]:
    yield Batch(USERS, VECTOR)


@twice
def models() -> Generator[Order, None, Order | None]:
    yield Order(day=dt.date(2026, 1, 1), price=Decimal("1.10"), data=b"ab")
    return None


@twice
def others() -> Iterator[Any]:
    yield from (b"\xff", b"", "", None, float("inf"), 2**70, (1, {2: b"a"}), np.float32(0.5))
    yield "x" * (3 << 20)
    yield StreamChunk(1, is_final=True)


@twice
def undeclared_result() -> Iterator[int]:
    yield 1
    return "done"  # type: ignore[return-value]


@twice
def nothing() -> Iterator[int]:
    yield from ()


@durable
def fails() -> Iterator[int]:
    yield 1
    raise KeyError("k")
