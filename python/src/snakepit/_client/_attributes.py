"""The variables of a session as attributes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol

from snakepit.errors import VariableNotFoundError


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
