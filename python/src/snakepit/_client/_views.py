"""Views of remote mappings: `keys`, `values` and `items`, and attribute access to variables."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator, ItemsView, Iterator, KeysView, ValuesView
from itertools import islice
from typing import Any, Protocol

from snakepit._client._traces import short_traces
from snakepit.errors import VariableNotFoundError


@short_traces
class Views:
    """`keys`, `values`, `items` and iteration. Each reads all items once; later changes are not visible."""

    __slots__ = ()

    def keys(self) -> KeysView[str]:
        """Return all names."""
        return dict.fromkeys(name for name, _ in self._pairs()).keys()

    def values(self) -> ValuesView[Any]:
        """Return all values, sorted by name."""
        return dict(self._pairs()).values()

    def items(self) -> ItemsView[str, Any]:
        """Return all (name, value) pairs."""
        return dict(self._pairs()).items()

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def _repr_html_(self) -> str:
        """A table for notebooks."""
        from snakepit._client import _html

        rows = [list(pair) for pair in islice(self._pairs(), _html.ROWS_MAX + 1)]
        return _html.render(["name", "value"], rows)

    @abstractmethod
    def _pairs(self) -> Iterator[tuple[str, Any]]:
        """All names with their values, in the order of the names."""


class AsyncViews:
    """The same for asyncio, as async iterators that read in pages."""

    __slots__ = ()

    async def keys(self) -> AsyncIterator[str]:
        """Return all names."""
        async for name, _ in self._pairs():
            yield name

    async def values(self) -> AsyncIterator[Any]:
        """Return all values, sorted by name."""
        async for _, value in self._pairs():
            yield value

    def items(self) -> AsyncIterator[tuple[str, Any]]:
        """Return all (name, value) pairs."""
        return self._pairs()

    def __aiter__(self) -> AsyncIterator[str]:
        return self.keys()

    @abstractmethod
    def _pairs(self) -> AsyncIterator[tuple[str, Any]]:
        """All names with their values, in the order of the names."""


class Variables(Protocol):
    """What `Attributes` needs of a `Session`."""

    def __getitem__(self, name: str) -> Any: ...
    def __setitem__(self, name: str, value: Any) -> None: ...
    def __delitem__(self, name: str) -> None: ...
    def __iter__(self) -> Iterator[str]: ...


class Attributes:
    """``session.v.x`` is ``session["x"]``. It can be read, set (which registers a variable) and deleted."""

    __slots__ = ("__session",)

    def __init__(self, session: Variables) -> None:
        object.__setattr__(self, "_Attributes__session", session)

    def __getattr__(self, name: str) -> Any:
        # Python itself looks up such names, for example to copy the object.
        if name.startswith("__") and name.endswith("__"):
            raise AttributeError(name)
        try:
            return self.__session[name]
        except VariableNotFoundError as error:
            raise AttributeError(f"there is no variable {name}") from error

    def __setattr__(self, name: str, value: Any) -> None:
        self.__session[name] = value

    def __delattr__(self, name: str) -> None:
        try:
            del self.__session[name]
        except VariableNotFoundError as error:
            raise AttributeError(f"there is no variable {name}") from error

    def __dir__(self) -> list[str]:
        return list(self.__session)

    def __repr__(self) -> str:
        return f"{self.__session!r}.v"
