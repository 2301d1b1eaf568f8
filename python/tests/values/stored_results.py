"""Values with every key of a step's description. As a program, it prints a new file for `recorded/`."""

import sys
from collections import defaultdict, deque
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Generic, NamedTuple, TypeVar
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars as pl
from pydantic import BaseModel, Field, SecretStr

from snakepit.worker._jobs._step_results import StepResults

T = TypeVar("T")
RESULTS = StepResults(lambda: None, "load", converts=True)


class Status(Enum):
    PAID = "paid"


class Span(NamedTuple):
    start: date


@dataclass
class Price:
    amount: Decimal


class Page(BaseModel, Generic[T]):
    items: list[T]
    key: SecretStr = SecretStr("")
    cursor: str = Field(default="", exclude=True)


def values() -> list[Any]:
    """Only append to this list, because the recorded files have its first items."""
    night = datetime(2027, 11, 7, 1, 30, fold=1, tzinfo=ZoneInfo("America/New_York"))
    ids = [2**60 + 1, None]
    return [
        Page[Price](items=[Price(Decimal("2.50"))]),
        (Status.PAID, Span(night.date()), night, timedelta(10**6, 0, 1), {3}, b"\xff"),
        [{17: 3}, {Decimal(1): 2}, {(1, 2): 3}, defaultdict(list, a=[1]), deque([1], 2)],
        [np.arange(2, dtype="uint8"), np.array(["2027-01-05"], "M8[D]"), np.float32(1.5)],
        pd.DataFrame({"id": pd.array(ids, "Int64"), "at": night}),
        pl.DataFrame({"id": ids, "day": night.date()}),
        "compressed" * 2000,
    ]


if __name__ == "__main__":
    # The classes must have the path of this module, and not `__main__`.
    from tests.values import stored_results  # noqa: PLW0406

    sys.stdout.write(RESULTS.encode(stored_results.values())[0].SerializeToString().hex() + "\n")
