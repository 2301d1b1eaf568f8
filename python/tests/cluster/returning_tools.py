"""Generators that return a value."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

import numpy as np

from snakepit import tool


@dataclass
class Report:
    steps: int


@tool
def steps(value: Any = None, repeat: int = 0) -> Generator[int, None, Any]:
    yield from (1, 2)
    return value * repeat if repeat else value


@tool
def report() -> Generator[int, None, Report]:
    yield 1
    return Report(steps=1)


@tool
def zeros() -> Generator[int, None, Any]:
    yield 1
    return np.zeros(2)


@tool(supports_streaming=True)
async def prepared() -> Generator[int, None, Any]:
    return steps("late")
