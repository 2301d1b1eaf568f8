"""Programs for every release: plain calls, their conversions and their errors."""

import asyncio
import dataclasses
import datetime
import decimal
import enum

import snakepit
from snakepit import Session, tool


class Size(enum.Enum):
    SMALL = "s"


@dataclasses.dataclass
class Line:
    size: Size
    price: decimal.Decimal


@tool
def package():
    return snakepit.__file__


@tool
def plain_values():
    return {"numbers": (1, 2.0, 2**70), "text": "é\n", "nothing": None, "truth": False}


@tool
def rich_values():
    return [Line(Size.SMALL, decimal.Decimal("0.10")), datetime.date(2030, 1, 2), {3, 1}, b"\xff"]


@tool
def typed_arguments(line: Line, day: datetime.date, pair: tuple[int, int]):
    return [type(argument).__name__ for argument in (line, day, pair)]


@tool
def raises():
    raise KeyError("missing")


@tool
async def own_timeout():
    try:
        await asyncio.wait_for(asyncio.Event().wait(), 0.01)
    except TimeoutError:
        return "timed out"


@tool
def variable_types(session: Session):
    for name, values in {"rate": (0.5, 5), "text": ("a", False)}.items():
        for value in values:
            session[name] = value
    return repr((session["rate"], session["text"]))
