"""Workflows that count the bytecodes that Snakepit runs from one step to the next, on all threads."""

import itertools
import statistics
import sys
import threading
from pathlib import Path

import snakepit
from snakepit import step, workflow

PACKAGE = str(Path(snakepit.__file__).parent)
BYTECODES = itertools.count()
TEXT = "x" * 256


def count(_frame, event, _argument):
    if event == "opcode":
        next(BYTECODES)
    return count


def trace(frame, _event, _argument):
    # Data classes generate their constructors.
    if not frame.f_code.co_filename.startswith((PACKAGE, "<string>")):
        return None
    frame.f_trace, frame.f_trace_opcodes = count, True
    return count


# Python 3.12 needs this before the hook is set.
sys._getframe().f_trace_opcodes = True
threading.settrace(trace)


def median_gap(readings: list[int]) -> int:
    """The median ignores heartbeats, and the timers of a stalled machine."""
    return statistics.median_low(later - earlier for earlier, later in itertools.pairwise(readings))


@step
def read(number: int, text: str) -> int:
    return next(BYTECODES)


@step
async def read_async(number: int, text: str) -> int:
    return next(BYTECODES)


@workflow
def sync_steps() -> int:
    return median_gap([read(number, TEXT) for number in range(50)])


@workflow
async def async_steps() -> int:
    return median_gap([await read_async(number, TEXT) for number in range(50)])
