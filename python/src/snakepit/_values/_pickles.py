"""Reads pickles of old clients without running any code. They can contain only lists, tuples and numbers.

Does not use `pickle.Unpickler`, because its input could make it allocate any amount of memory.
"""

from __future__ import annotations

import pickletools
from typing import Any, Final

from snakepit._values import _arrays
from snakepit.errors import Invalid

DEPTH_MAX: Final = 64
ELEMENTS_MAX: Final = 1 << 24
_MARK: Final = object()
_NUMBERS: Final = frozenset(
    ("BININT", "BININT1", "BININT2", "INT", "LONG", "LONG1", "LONG4", "FLOAT", "BINFLOAT")
)
_CONSTANTS: Final = {"NEWTRUE": True, "NEWFALSE": False}
_SKIPPED: Final = frozenset(("PROTO", "FRAME"))
_TUPLES: Final = {"TUPLE1": 1, "TUPLE2": 2, "TUPLE3": 3}


def read(description: dict[str, Any], payload: bytes) -> Any:
    """Read the numbers of a pickled array, in the form that its type has in JSON. Raises Invalid."""
    numbers = loads(payload)
    if description.get("type") != "tensor":
        return numbers
    shape = description.get("shape")
    return {"shape": shape if isinstance(shape, list) else _arrays.shape_of(numbers), "data": numbers}


def loads(data: bytes) -> Any:
    """Read the lists and numbers of a pickle. Tuples become lists. Raises Invalid if it has anything else."""
    try:
        value = _Reader().read(data)
    except Invalid:
        raise
    except Exception as error:
        raise Invalid(f"a pickle cannot be read: {error}") from error
    if _size(value, DEPTH_MAX, {}) > ELEMENTS_MAX:
        raise Invalid(f"a pickle has more than {ELEMENTS_MAX} elements")
    return _copy(value)


class _Reader:
    """Runs the few operations of pickle's stack machine that are needed."""

    def __init__(self) -> None:
        self._stack: list[Any] = []
        self._memo: dict[int, Any] = {}

    def read(self, data: bytes) -> Any:
        """Run all operations and return the result."""
        for operation, argument, _ in pickletools.genops(data):
            name = operation.name
            if name == "STOP":
                break
            self._do(name, argument)
        if len(self._stack) != 1:
            raise Invalid("a pickle does not end with one value")
        return self._stack[0]

    def _do(self, name: str, argument: Any) -> None:
        stack = self._stack
        if name in _NUMBERS:
            stack.append(argument)
        elif name in _CONSTANTS:
            stack.append(_CONSTANTS[name])
        elif name in ("EMPTY_LIST", "EMPTY_TUPLE"):
            stack.append([])
        elif name == "MARK":
            stack.append(_MARK)
        elif name == "APPEND":
            item = stack.pop()
            self._list().append(item)
        elif name == "APPENDS":
            items = self._pop_to_mark()
            self._list().extend(items)
        elif name in ("LIST", "TUPLE"):
            stack.append(self._pop_to_mark())
        elif name in _TUPLES:
            items = stack[-_TUPLES[name] :]
            del stack[-_TUPLES[name] :]
            stack.append(items)
        elif name == "MEMOIZE":
            self._memo[len(self._memo)] = stack[-1]
        elif name in ("PUT", "BINPUT", "LONG_BINPUT"):
            self._memo[int(argument)] = stack[-1]
        elif name in ("GET", "BINGET", "LONG_BINGET"):
            stack.append(self._memo[int(argument)])
        elif name not in _SKIPPED:
            raise Invalid(f"a pickle has {name}; only lists and numbers are read from pickles")

    def _list(self) -> list[Any]:
        value = self._stack[-1]
        if not isinstance(value, list):
            raise Invalid("a pickle appends to a value that is not a list")
        return value

    def _pop_to_mark(self) -> list[Any]:
        index = len(self._stack) - 1
        while self._stack[index] is not _MARK:
            index -= 1
            if index < 0:
                raise Invalid("a required mark is missing in a pickle")
        items = self._stack[index + 1 :]
        del self._stack[index:]
        return items


def _size(value: Any, depth: int, sizes: dict[int, int]) -> int:
    """The number of elements without sharing. A list may contain itself, or another list a billion times.

    `sizes` has the result for each list, by its identity; 0 while it is being counted.
    """
    if isinstance(value, (bool, int, float)):
        return 1
    if not isinstance(value, list):
        raise Invalid(f"a pickle contains a {type(value).__name__}; only lists and numbers are read")
    if not depth:
        raise Invalid(f"a pickle is nested more than {DEPTH_MAX} deep")
    if id(value) not in sizes:
        sizes[id(value)] = 0
        sizes[id(value)] = 1 + sum(_size(item, depth - 1, sizes) for item in value)
    elif sizes[id(value)] == 0:
        raise Invalid("a pickle contains a list that contains itself")
    return sizes[id(value)]


def _copy(value: Any) -> Any:
    """Copy the result without shared lists."""
    return [_copy(item) for item in value] if isinstance(value, list) else value
