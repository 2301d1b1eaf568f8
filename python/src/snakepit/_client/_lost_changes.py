"""Fails a transaction that has changed a value in place without writing it, because reads return copies."""

from __future__ import annotations

import contextlib
import operator
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._running import has_safe_defaults
from snakepit._values._codec import Codec
from snakepit.errors import Invalid

# A loop may read one variable any number of times. Its older copies are compared early, and then released.
_COPIES_PER_VARIABLE_MAX: Final = 16


@dataclass(slots=True)
class _Copy:
    value: Any
    original: Callable[[], Any]
    place: str
    # The objects that a list had when it was handed out.
    items: tuple[Any, ...]
    # What was appended to the variable since. Unless None, the program may rearrange or extend this list.
    appended: list[AnyMessage] | None


class Copies:
    """The copies that one attempt of a transaction has handed out."""

    __slots__ = ("_codec", "_copies")

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._copies: dict[str, deque[_Copy]] = {}

    def watch(
        self, name: str, copy: Any, original: Callable[[], Any], place: str, *, is_slice: bool = False
    ) -> None:
        """Keep a copy that the line `place` gets. `original` makes another one."""
        copies = self._copies.setdefault(name, deque())
        items = tuple(copy) if type(copy) is list else ()
        copies.append(_Copy(copy, original, place, items, [] if is_slice else None))
        if len(copies) > _COPIES_PER_VARIABLE_MAX:
            del copies[1 if self._is_lost(copies[0]) else 0]

    def note_append(self, name: str, items: Sequence[AnyMessage]) -> None:
        """Note that the program has appended to a variable, or trimmed it."""
        for copy in self._copies.get(name, ()):
            copy.appended = copy.appended or []
            copy.appended.extend(items)

    def note_replacement(self, name: str, value: tuple[AnyMessage, bytes | None] | None) -> None:
        """Stop watching a variable's copies, except changed ones that a later read has bypassed."""
        earlier = list(self._copies.pop(name, ()))[:-1]
        if value is not None and (bypassed := [it for it in earlier if self._is_bypassed(it, value)]):
            self._copies[name] = deque(bypassed)

    def check(self) -> None:
        """Raise Invalid if a copy was changed."""
        if not has_safe_defaults():
            return
        for name, copies in self._copies.items():
            for copy in filter(self._is_lost, copies):
                raise Invalid(
                    f"{copy.place}: the value of variable {name!r} was changed but not written, because each "
                    "read returns a copy; nothing was committed",
                    hint="assign it to the variable, or use session.append; if you don't want to store the "
                    "change, make it on your own copy, as in list(…) or copy.deepcopy(…)",
                )

    def _is_lost(self, copy: _Copy) -> bool:
        if copy.appended is None:
            return self._has_changed(copy)
        # A list with other items was put to another use, as when a history is extended to build a prompt.
        has_same_items = len(copy.value) == len(copy.items) and all(map(operator.is_, copy.value, copy.items))
        if has_same_items and self._has_changed(copy):
            # The program may have appended the item that it has changed. Arrays can't be compared.
            with contextlib.suppress(Exception):
                return not any(self._codec.decode(item) in copy.value for item in copy.appended)
        return False

    def _is_bypassed(self, copy: _Copy, value: tuple[AnyMessage, bytes | None]) -> bool:
        """Whether a dict was changed, but the assigned value builds on the original, without any change."""
        if type(copy.value) is not dict or not self._has_changed(copy):
            return False
        old, new = copy.original(), self._codec.decode(*value)
        # The new value may be no dict, or contain arrays.
        with contextlib.suppress(Exception):
            changed = [key for key in {*old, *copy.value} if copy.value.get(key) != old.get(key)]
            is_unchanged = bool(changed) and all(new.get(key) == old.get(key) for key in changed)
            return bool(is_unchanged and old.keys() <= new.keys())
        return False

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
