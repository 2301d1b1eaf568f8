"""Passes a value to a parameter, as a call with the Python client does."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from snakepit._client._ops import tools
from snakepit._tools._annotations import parameter_readers
from snakepit.worker._interface import Interface


def received(hint: Any, value: Any) -> Any:
    """The argument that a tool gets for a parameter with this annotation."""

    def show(given: Any) -> None: ...

    show.__annotations__ = {"given": hint}
    request: Any = tools.call("show", {"given": value}, "").request
    entry: Any = SimpleNamespace(readers=parameter_readers(show), list_arguments=frozenset(), misfit=None)
    return Interface(None).arguments(request, entry)["given"]
