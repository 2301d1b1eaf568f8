"""Async generators that survive a cancelled read."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from types import AsyncGeneratorType, FunctionType, MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., AsyncIterator[Any]])


def cancel_safe(method: F) -> F:
    """Restart a generator method after a cancelled read. It must keep its position in its object.

    A timeout around `anext` finishes a plain generator, so the next read would report a normal end.
    """
    return cast(F, _Method(method))


class _Method:
    """Passes for the function, so that `inspect.isasyncgenfunction` and `mock.create_autospec` accept it."""

    __class__ = cast(Any, FunctionType)

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method
        names = ("__annotations__", "__code__", "__defaults__", "__kwdefaults__")
        functools.update_wrapper(self, method, functools.WRAPPER_ASSIGNMENTS + names)

    def __get__(self, instance: object, owner: object = None) -> Any:
        return self._method if instance is None else MethodType(self, instance)

    def __call__(self, instance: object) -> _Restarting:
        return _Restarting(lambda: self._method(instance))


class _Restarting(AsyncGenerator[Any, None]):
    # Callers and their frameworks choose how to iterate with `inspect.isasyncgen`.
    __class__ = cast(Any, AsyncGeneratorType)

    def __init__(self, start: Callable[[], Any]) -> None:
        self._start = start
        self._items = start()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._items, name)

    async def asend(self, value: None) -> Any:
        try:
            return await self._items.asend(value)
        except asyncio.CancelledError:
            self._items = self._start()
            raise

    def athrow(self, *error: Any) -> Any:
        return self._items.athrow(*error)

    def aclose(self) -> Any:
        return self._items.aclose()
