"""Notices that a program has changed a list or map that a transaction gave it, and has not written it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from snakepit import _running

# Each watched value is decoded a second time, so only the first small ones are watched.
_VALUES_MAX: Final = 64
VALUE_BYTES_MAX: Final = 64 << 10


class Copies:
    """The copies that one attempt of a transaction has handed out."""

    __slots__ = ("_copies",)

    def __init__(self) -> None:
        self._copies: list[tuple[str, Any, Callable[[], Any], str]] = []

    def watch(self, name: str, copy: Any, original: Callable[[], Any], place: str) -> None:
        """Keep a copy that the line `place` gets. `original` makes another one."""
        if len(self._copies) < _VALUES_MAX:
            self._copies.append((name, copy, original, place))

    def forget(self, name: str) -> None:
        """Stop watching a variable, because the program has written it."""
        if self._copies:
            self._copies = [copy for copy in self._copies if copy[0] != name]

    def warn(self) -> None:
        """Report each copy that was changed."""
        for name, copy, original, place in self._copies:
            # The program may have added objects that cannot be compared.
            with contextlib.suppress(Exception):
                if copy == original():
                    continue
            _warn(name, place)


# With the cache, a line that runs again and again is reported once.
@lru_cache(maxsize=256)
def _warn(name: str, place: str) -> None:
    text = (
        f"{place}: the value of variable {name!r} was changed but not written, because each read returns a "
        "copy; hint: assign it to the variable, or use append"
    )
    if (call := _running.current.get()) is not None:
        call.write("stderr", f"{text}\n")
        return
    import logging

    # This is no `warnings.warn`, which ends programs that treat warnings as errors.
    logging.getLogger("snakepit.transaction").warning(text)
