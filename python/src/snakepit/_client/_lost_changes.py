"""Fails a transaction that has changed a value in place without writing it, because reads return copies."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from snakepit._running import has_safe_defaults
from snakepit._values._codec import Codec
from snakepit.errors import Invalid

# A loop may read one variable any number of times. Its older copies are compared early, and then released.
_COPIES_PER_VARIABLE_MAX: Final = 16


class _Copy(NamedTuple):
    value: Any
    original: Callable[[], Any]
    place: str


class Copies:
    """The copies that one attempt of a transaction has handed out."""

    __slots__ = ("_codec", "_copies")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._copies: dict[str, deque[_Copy]] = {}

    def watch(self, name: str, copy: Any, original: Callable[[], Any], place: str) -> None:
        """Keep a copy that the line `place` gets. `original` makes another one."""
        copies = self._copies.setdefault(name, deque())
        copies.append(_Copy(copy, original, place))
        if len(copies) > _COPIES_PER_VARIABLE_MAX:
            del copies[1 if self._has_changed(copies[0]) else 0]

    def forget(self, name: str) -> None:
        """Stop watching a variable, because the program has written it."""
        self._copies.pop(name, None)

    def check(self) -> None:
        """Raise Invalid if a copy was changed."""
        if not has_safe_defaults():
            return
        for name, copies in self._copies.items():
            for copy in filter(self._has_changed, copies):
                raise Invalid(
                    f"{copy.place}: the value of variable {name!r} was changed but not written, because each "
                    "read returns a copy; nothing was committed",
                    hint="assign it to the variable, or use session.append; if you don't want to store the "
                    "change, make it on your own copy, as in list(…)",
                )

    def _has_changed(self, copy: _Copy) -> bool:
        original = copy.original()
        # The program may have added objects that can't be compared or encoded.
        with contextlib.suppress(Exception):
            if copy.value == original:
                return False
        with contextlib.suppress(Exception):
            # NaN, and a tuple that was stored as a list, are equal only in their encoded form.
            return self._codec.encode(copy.value) != self._codec.encode(original)
        return True
