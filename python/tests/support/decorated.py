"""An adapter with everything that Python allows around a tool. Imitates common libraries in a few lines."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from typing import Any

from snakepit import Session, tool


class Everything:
    """Like `sqlalchemy.func` and `polars.col`: has every attribute."""

    def __getattr__(self, name: str) -> Any:
        return self

    def __call__(self, *arguments: Any) -> Any:
        return self


class Unbound:
    """Like `flask.request`: outside of a request, it has no attributes."""

    def __getattr__(self, name: str) -> Any:
        raise RuntimeError("working outside of request context")

    def __call__(self) -> None: ...


func = Everything()
request = Unbound()


# --- decorators ---


def observe(function: Callable[..., Any]) -> Callable[..., Any]:
    """Like the decorators of tracing libraries."""

    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        return function(*arguments, **named)

    return run


def shield(function: Callable[..., Any]) -> Callable[..., Any]:
    """A sync decorator that needs the running loop."""

    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        return asyncio.get_running_loop().create_task(function(*arguments, **named))

    return run


def sync(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        return asyncio.run(function(*arguments, **named))

    return run


def _finish(work: Coroutine[Any, Any, Any]) -> Any:
    with asyncio.Runner() as runner:
        return runner.run(work)


def sync_with_helper(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        return _finish(function(*arguments, **named))

    return run


def sync_in_old_style(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        loop = asyncio.new_event_loop()
        try:
            return loop.run_until_complete(loop.create_task(function(*arguments, **named)))
        finally:
            loop.close()

    return run


class AsyncToSync:
    """Like that of asgiref, which has neither a name nor a signature."""

    def __init__(self, awaitable: Callable[..., Any]) -> None:
        self.awaitable = awaitable

    def __get__(self, instance: Any, owner: Any) -> Any:
        return functools.partial(self.__call__, instance)

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            return asyncio.run(self.awaitable(*arguments, **named))
        raise RuntimeError("AsyncToSync cannot be used in a running loop")


def by_place(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def run(*arguments: Any) -> Any:
        return function(*arguments)

    return run


# --- tools that return the session's id and x ---


@tool
@sync
async def runs_itself(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@observe
@sync_with_helper
async def runs_with_helper(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@sync_in_old_style
async def runs_in_old_style(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@AsyncToSync
async def without_name(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@observe
async def observed(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@shield
async def shielded(session: Session, x: int) -> list[Any]:
    return [session.id, x]


@tool
@by_place
def placed(session: Session, y: int = 2, x: int = 1) -> list[Any]:
    return [session.id, x, y][:2]


@tool
@functools.singledispatch
def dispatched(x: Any, session: Session) -> list[Any]:
    raise TypeError(type(x))


@dispatched.register
def _(x: int, session: Session) -> list[Any]:
    return [session.id, x]


def _add(session: Session, x: int, y: int) -> list[Any]:
    """Add two numbers."""
    return [session.id, x + y]


class Model:
    """A model in memory."""

    def __init__(self, weight: int) -> None:
        self.weight = weight

    def __call__(self, session: Session, x: int) -> list[Any]:
        return [session.id, self.weight * x]

    def predict(self, session: Session, x: int) -> list[Any]:
        return self(session, x)

    async def predict_async(self, session: Session, x: int) -> list[Any]:
        return self(session, x)


partial = tool(functools.partial(_add, y=0))
model = tool(Model(1))
predict = tool(Model(1).predict)
predict_async = tool(Model(1).predict_async)

# --- streams of 0, 1, … ---


@tool
@observe
def observed_stream(to: int) -> Any:
    yield from range(to)


@tool
@functools.cache
def cached_stream(to: int) -> Any:
    yield from range(to)


@tool
@observe
async def observed_async_stream(to: int) -> Any:
    for number in range(to):
        yield number


@tool
def iterator(to: int) -> Iterator[int]:
    return iter(range(to))


@tool
def async_iterator(to: int) -> AsyncIterator[int]:
    return observed_async_stream(to)  # type: ignore[no-any-return]


# --- other tools ---


@tool
def plain(x: int) -> int:
    return x


# `functools.cache` copies the mark of the tool.
another_name = plain
cached_plain = functools.cache(plain)


@tool
def unmarked_iterator() -> Any:
    return iter([1])


class Methods:
    """An adapter whose methods have decorators of Python."""

    @tool
    @staticmethod
    def static(x: int) -> int:
        return x

    @staticmethod
    @tool
    def static_tool(x: int) -> int:
        return x

    @tool
    @classmethod
    def of_class(cls, x: int) -> int:
        return x

    @classmethod
    @tool
    def tool_of_class(cls, x: int) -> int:
        return x

    @tool
    @by_place
    def placed(self, x: int) -> int:
        return x

    @tool
    @sync
    async def runs_itself(self, x: int) -> int:
        return x
