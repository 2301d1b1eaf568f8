"""Arguments that are annotated as numbers or `bool`. Language models and forms often send them as text."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from snakepit._tools._conversion import Reader, read_item
from snakepit._values._misfit import MisfitError

_TEXT_CHARS_MAX: Final = 40
# Digits after the point must be zeros, because they would be lost.
_WHOLE: Final = re.compile(r"\s*([+-]?\d+)(\.0*)?\s*", re.ASCII)
_FLAGS: Final = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0", ""), False),
}


class LenientReader:
    """Converts text to numbers where the annotation wants numbers. All other values stay unchanged."""

    def __call__(self, value: Any) -> Any:
        """Convert a value. Raises MisfitError for text that is no number."""
        raise NotImplementedError

    def keeps_all(self, values: Iterable[Any]) -> bool:  # noqa: ARG002
        """Whether it is certain that all values stay unchanged. This is faster than to read each of them."""
        return False


@dataclass(frozen=True, slots=True)
class ScalarReader(LenientReader):
    """A reader for one type. It converts values whose type is one of `sources`."""

    expected: str
    convert: Callable[[Any], Any]
    sources: frozenset[type]

    def __call__(self, value: Any) -> Any:
        """Convert a value."""
        if type(value) not in self.sources:
            return value
        try:
            return self.convert(value)
        except (ValueError, KeyError):
            text = value if len(value) <= _TEXT_CHARS_MAX else f"{value[:_TEXT_CHARS_MAX]}…"
            raise MisfitError(f': expected {self.expected}, got text "{text}"') from None

    def keeps_all(self, values: Iterable[Any]) -> bool:
        """Whether no value has a type that is converted."""
        return self.sources.isdisjoint(map(type, values))


class ListReader(LenientReader):
    """A reader for lists of such values."""

    def __init__(self, item: LenientReader) -> None:
        self._item = item

    def __call__(self, value: Any) -> Any:
        """Convert the items."""
        if not isinstance(value, list) or self._item.keeps_all(value):
            return value
        return [read_item(self._item, n, item) for n, item in enumerate(value)]


class MapReader(LenientReader):
    """A reader for maps with such values."""

    def __init__(self, item: LenientReader) -> None:
        self._item = item

    def __call__(self, value: Any) -> Any:
        """Convert the values of the map."""
        if not isinstance(value, dict) or self._item.keeps_all(value.values()):
            return value
        return {key: read_item(self._item, key, item) for key, item in value.items()}


def _to_int(value: str | float) -> int | float:
    if isinstance(value, float):
        return int(value) if value.is_integer() else value
    match = _WHOLE.fullmatch(value)
    if match is None:
        raise ValueError(value)
    return int(match[1])


_TEXT: Final = frozenset({str})
# In the order in which the members of a union are tried.
READERS: Final[dict[type, Reader]] = {
    int: ScalarReader("a whole number", _to_int, frozenset({str, float})),
    float: ScalarReader("a number", float, _TEXT),
    bool: ScalarReader("true or false", lambda text: _FLAGS[text.strip().lower()], _TEXT),
}
