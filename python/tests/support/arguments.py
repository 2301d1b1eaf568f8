"""Passes a value to a parameter, as a call with the Python client does."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from snakepit._client._ops import tools
from snakepit._tools import _readers
from snakepit._tools._conversion import Reader
from snakepit._tools._types import Signature, parse
from snakepit.worker._execution._interface import Interface


def parameter_readers(function: Callable[..., Any]) -> dict[str, Reader]:
    return _readers.parameter_readers(Signature(function))


def reader_of(hint: Any) -> Reader | None:
    return _readers.Readers().reader(parse(hint))


def received(hint: Any, value: Any) -> Any:
    """The argument that a tool gets for a parameter with this annotation."""

    def show(given: Any) -> None: ...

    show.__annotations__ = {"given": hint}
    request: Any = tools.call("show", {"given": value}, "").request
    entry: Any = SimpleNamespace(
        readers=parameter_readers(show), list_arguments=frozenset(), signature=Signature(show)
    )
    return Interface(None).arguments(request, entry)["given"]
