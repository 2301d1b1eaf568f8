"""Passes a value to a parameter, as a call with the Python client does."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from snakepit import tool
from snakepit._client._ops import tools
from snakepit._offers.source import create_host
from snakepit._proto.worker_v1_pb2 import Call, JobAttempt
from snakepit._tools import _readers
from snakepit._tools._conversion import Reader
from snakepit._tools._types import Signature, parse
from snakepit.worker._execution._interface import Interface


def parameter_readers(function: Callable[..., Any]) -> dict[str, Reader]:
    return _readers.parameter_readers(Signature(function))


def reader_of(hint: Any) -> Reader | None:
    return _readers.Readers().reader(parse(hint))


def receiver(hint: Any, job: JobAttempt | None = None) -> Callable[[Any], Any]:
    """A function that returns what a tool gets for a value, if its parameter has this annotation."""

    def show(given: Any) -> None: ...

    show.__annotations__ = {"given": hint}
    entry = create_host([tool(show)], slots=1).entries["show"]

    def receive(value: Any) -> Any:
        request: Any = tools.call("show", {"given": value}, "").request
        parts = {name: getattr(request, name) for name in ("parameters", "binary_parameters", "metadata")}
        return Interface(None).arguments(Call(job=job, **parts), entry)["given"]

    return receive


def received(hint: Any, value: Any) -> Any:
    """The argument that a tool gets for a parameter with this annotation."""
    return receiver(hint)(value)
