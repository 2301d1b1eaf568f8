"""Lists of a node's objects, which notebooks show as tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from snakepit._client._scope import Call, Page
from snakepit._client._traces import short_traces
from snakepit._stored_paths import keep_stored_path

T = TypeVar("T")


class Items(list[T]):
    """A list that was read completely."""

    __slots__ = ()

    def _repr_html_(self) -> str:
        from snakepit._client import _html

        return _html.table(self)


@short_traces
class Pages(Iterator[T]):
    """The items of a list, read in pages while the caller iterates. To show them takes none away."""

    __slots__ = ("_call", "_convert", "_items", "_send")

    def __init__(
        self,
        call: Call[Page[Any]],
        send: Callable[[Call[Page[Any]]], Page[Any]],
        convert: Callable[[Any], T] | None = None,
    ) -> None:
        """`convert` runs when the caller reaches an item, so it may send requests of its own."""
        self._convert = convert
        self._call = call
        self._send = send
        self._items = self._read()

    def __next__(self) -> T:
        return next(self._items)

    def close(self) -> None:
        """End the iteration."""
        self._items = iter(())

    def _read(self) -> Iterator[T]:
        next_page: Call[Page[Any]] | None = self._call
        while next_page is not None:
            page = self._send(next_page)
            yield from page.items if self._convert is None else map(self._convert, page.items)
            next_page = page.next_page

    def _repr_html_(self) -> str:
        from snakepit._client import _html

        return _html.table(self._read())


keep_stored_path(__name__)
