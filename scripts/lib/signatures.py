"""The text of `_signatures.pyi`: overloads of the methods that take a tool. `sync_client.py` writes it."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import python_source as source

HEAD = """
# mypy: disable-error-code="overload-overlap, overload-cannot-match"
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import Any, Never, ParamSpec, Protocol, Self, TypeVar, overload

from snakepit import AsyncJob, AsyncSession, AsyncToolStream, CallOptions, CallResult
from snakepit import Job, JobOptions, Session, StreamChunk, ToolStream

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

# These match the name of the first parameter. Its type is not enough: a session also fits `value: Any`.
class WithSession(Protocol[P, R_co]):
    def __call__(self, session: Never, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

class WithCtx(Protocol[P, R_co]):
    def __call__(self, ctx: Never, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

# No function fits this with `Never`, but all come close. So mypy names it, instead of listing every overload.
class ToolThatTakesTheseArguments(Protocol[R_co]):
    @property
    def __name__(self) -> R_co: ...

class Method:
    def __init__(self, method: object) -> None: ...
    @overload
    def __get__(self, instance: None, owner: type, /) -> Callable[..., Any]: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None, /) -> Self: ...
"""
# What a tool returns, and what its caller gets. The first match counts. `_typed_calls.py` must agree.
CHUNKS = ("Iterator[StreamChunk] | AsyncIterator[StreamChunk]", "Any")
ITEMS = ("Iterator[R] | AsyncIterator[R] | Awaitable[Iterator[R] | AsyncIterator[R]]", "R")
RESULTS = (
    CHUNKS,
    ("Generator[R, Never]", "R"),
    ("Generator[object, Never, R]", "R"),
    ITEMS,
    # mypy cannot solve a union of these two.
    ("Awaitable[R]", "R"),
    ("R", "R"),
)
METHODS = ("Client.call", "Client.stream", "Client.submit", "Session.submit", "Transaction.submit")


def text() -> str:
    """The stub, not yet formatted."""
    classes = (_class(prefix, *method.split(".")) for prefix in ("", "Async") for method in METHODS)
    return "\n".join([HEAD.lstrip(), *(line for lines in classes for line in lines)]) + "\n"


def _class(prefix: str, owner: str, name: str) -> Iterator[str]:
    kind = source.find("snakepit", prefix + owner)
    assert kind is not None
    method = source.methods(kind)[name][-1].node
    assert isinstance(method, source.Function)
    assert method.returns is not None
    start = (
        f"    @overload\n    {'async ' * isinstance(method, ast.AsyncFunctionDef)}def __call__(self, tool:"
    )
    result, options = ast.unparse(method.returns), "JobOptions" if name == "submit" else "CallOptions"
    required = f"session: {prefix}Session | str | None," if owner == "Client" else ""
    optional = required.replace(",", " = None,")
    yield f"class {prefix}{owner}{name.title()}(Method):"
    yield f"{start} str, /, {optional} *, options: {options} = ..., **arguments: Any) -> {result}:"
    # Editors show this text.
    yield f'        """{ast.get_docstring(method, clean=False)}"""'
    yield f"{start} ToolThatTakesTheseArguments[Never], /, *args: Any, **kwargs: Any) -> {result}: ..."
    for returned, value in (CHUNKS, ITEMS) if name == "stream" else RESULTS:
        # pyright explains a mistake with the last overload that fits the tool.
        for shape, session in (("Callable", optional), ("WithCtx", required), ("WithSession", required)):
            parameters = f"{session} /, *args: P.args, **kwargs: P.kwargs"
            yield f"{start} {shape}[P, {returned}], {parameters}) -> {result}[{value}]: ..."
