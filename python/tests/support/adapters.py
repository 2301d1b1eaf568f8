"""Adapter classes for the worker's tests."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

from snakepit import Adapter, tool

LOG: list[str] = []


class PerRequest(Adapter):
    def __init__(self) -> None:
        self.calls = 0

    async def initialize(self) -> None:
        LOG.append("initialize")

    def cleanup(self) -> None:
        LOG.append("cleanup")

    @tool("Count calls on this instance.")
    def count(self) -> int:
        self.calls += 1
        return self.calls

    @tool
    def log(self) -> list[str]:
        return list(LOG)

    @tool
    def session_id(self) -> str:
        return self.session.id

    @tool
    async def session_id_async(self) -> str:
        return self.session.id

    @tool
    def stream(self, n: int) -> Iterator[int]:
        assert "cleanup" not in LOG
        yield from range(n)

    @tool
    def fail(self) -> None:
        raise KeyError("gone")


class Unready(Adapter):
    async def initialize(self) -> None:
        raise RuntimeError("no model")

    @tool
    def count(self) -> int:
        return 1


class PerWorker(PerRequest):
    instance = "worker"


class Plain:
    """Like an adapter for Snakepit: has no base class and dispatches calls itself."""

    def __init__(self) -> None:
        self.context: Any = None

    def set_session_context(self, context: Any) -> None:
        self.context = context

    def execute_tool(self, tool_name: str, arguments: dict[str, Any], context: Any) -> Any:
        if tool_name == "numbers":
            return iter(range(arguments["n"]))
        return {
            "tool": tool_name,
            "arguments": arguments,
            "session": context.id,
            "same": context is self.context,
        }

    @tool
    def ignored(self) -> str:
        return "execute_tool wins"


class AsyncPlain:
    async def execute_tool(self, *, tool_name: str, arguments: dict[str, Any], context: Any) -> Any:
        return [tool_name, arguments]


class SafePlain(Plain):
    __thread_safe__ = True


class Talker:
    def execute_tool(self, tool_name: str, arguments: dict[str, Any], context: Any) -> None:
        print("said")


class Unsafe:
    __thread_safe__ = False

    @tool
    def one(self) -> int:
        return 1


class Hooked:
    """Records the threads on which its hook ran."""

    def __init__(self) -> None:
        self.hook_threads: list[str] = []

    async def initialize(self) -> None:
        self.hook_threads.append(threading.current_thread().name)

    @tool
    def threads(self) -> list[str]:
        return self.hook_threads


class Empty:
    pass


class Exceptions(Adapter):
    """Its methods fail if an exception is active when they begin."""

    def __init__(self) -> None:
        self.active = [sys.exc_info()[0]]

    def initialize(self) -> None:
        self.active.append(sys.exc_info()[0])

    @tool
    def none_is_active(self) -> bool:
        return not any((*self.active, sys.exc_info()[0]))

    @tool
    async def none_is_active_async(self) -> bool:
        return self.none_is_active()

    @tool
    async def find_city(self) -> None:
        raise LookupError("no such city")

    @tool
    async def find_in_thread(self) -> None:
        await asyncio.to_thread(next, iter(()))


class Slow:
    def __init__(self, seconds: float = 0.2) -> None:
        time.sleep(seconds)

    @tool
    def one(self) -> int:
        return 1
