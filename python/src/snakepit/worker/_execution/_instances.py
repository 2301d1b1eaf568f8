"""Creates the instances of an adapter, and runs their lifecycle hooks."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
from collections.abc import Callable
from typing import Any

from snakepit._tools import _django
from snakepit.errors import Refused
from snakepit.worker._execution._call_context import CallContexts
from snakepit.worker._host import Host
from snakepit.worker._runtime import _executor
from snakepit.worker._runtime._main_thread import MainThread
from snakepit.worker._runtime._tool_loop import ToolLoop


class Instances:
    """The life cycle of one adapter. All of a process's runners share it."""

    def __init__(self, host: Host, tools: ToolLoop, main: MainThread | None = None) -> None:
        self.host = host
        # The instance that serves every call; None if each call creates its own.
        self.shared: Any = None
        # Set by `start`, so that it includes what the import and `initialize` have set.
        self.contexts: CallContexts
        self._tools = tools
        self._main = main

    async def start(self) -> None:
        """Create and initialise the instance that lives as long as the worker, if the adapter has one."""
        await self._run_on_main(self.start_here)

    async def check_constructor(self) -> None:
        """If each call creates an instance, try one now, so that a broken one fails the start."""
        if not self.host.per_worker:
            # An instance that asks for the running call is refused, and can only be tried in a call.
            with contextlib.suppress(Refused):
                await self._run_on_main(self._try_constructor)

    def _try_constructor(self) -> None:
        async def on_loop() -> Any:
            return self.host.new_instance()

        try:
            instance = self.host.new_instance()
        except RuntimeError:
            # For async tools, it may rely on a running event loop.
            if not self.host.is_async:
                raise
            instance = self._tools.run(on_loop())
        # The hooks of such an adapter may rely on the context, which only a call has.
        with contextlib.suppress(Exception if self.host.expects_context else Refused):
            try:
                self.run_hook(self.host.hook(instance, "initialize"))
            finally:
                self.run_hook(self.host.hook(instance, "cleanup"))

    def start_here(self) -> None:
        """Like `start`, on this thread, for callers without an event loop."""
        if self.host.per_worker:
            self._create_shared()
        self.contexts = CallContexts()
        _django.close_connections()
        _django.HEALTH_CHECKS.request()

    def stop_here(self) -> None:
        """Like `stop`, on this thread."""
        self.run_hook(self.host.hook(self.shared, "cleanup"))

    async def stop(self) -> None:
        """Clean up the instance that lives as long as the worker."""
        cleanup = self.host.hook(self.shared, "cleanup")
        if cleanup is not None:
            await self._run_on_main(lambda: self.run_hook(cleanup))

    async def _run_on_main(self, function: Callable[[], None]) -> None:
        """Run a function on the main thread, or on any thread if the main thread is not ours."""
        call = functools.partial(_executor.call, function)
        if self._main is None:
            await asyncio.to_thread(call)
        else:
            await asyncio.wrap_future(self._main.submit(call))

    def _create_shared(self) -> None:
        instance = self.host.new_instance()
        self.run_hook(self.host.hook(instance, "initialize"))
        self.shared = instance

    def run_hook(self, hook: Callable[[], Any] | None) -> None:
        """Run a sync or async hook from a thread."""
        if hook is None:
            return
        outcome = hook()
        if outcome is not None and inspect.isawaitable(outcome):
            self._tools.run(outcome)

    async def run_hook_async(self, hook: Callable[[], Any] | None) -> None:
        """Run a sync or async hook from the tools' loop."""
        if hook is None:
            return
        outcome = hook() if inspect.iscoroutinefunction(hook) else await self._tools.run_blocking(hook)
        if inspect.isawaitable(outcome):
            await outcome
