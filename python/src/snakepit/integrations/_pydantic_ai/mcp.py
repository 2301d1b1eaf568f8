"""Lets a workflow's agent use MCP toolsets, which connect only inside steps.

Toolsets can come from factories, capabilities and wrappers of any class. What they all have in common is that
pydantic-ai calls `for_run` on each, so that is where an `MCPToolset` gets its wrapper.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import sys
from collections.abc import AsyncIterator
from typing import Any, Final

import pydantic_ai as ai
from pydantic import TypeAdapter

from snakepit._running import workflow_body
from snakepit.integrations._pydantic_ai import effects, outcomes, runs, telemetry
from snakepit.worker._workflows._model import OWN_BRANCH

_MODULE: Final = "pydantic_ai.mcp"
# MCP's codes for a closed connection and an unknown session. pydantic-ai passes these errors on to the model.
_SESSION_ERRORS: Final = (-32000, -32600)


def watch() -> None:
    """Adapt `MCPToolset` now, or when it is imported, which is slow and needs another package."""
    if _MODULE in sys.modules:
        _adapt(sys.modules[_MODULE].MCPToolset)
        return
    base: Any = ai.AbstractToolset
    inherited = base.__init_subclass__.__func__

    def on_subclass(kind: Any, /, **options: Any) -> None:
        inherited(kind, **options)
        if (kind.__module__, kind.__name__) == (_MODULE, "MCPToolset"):
            _adapt(kind)

    base.__init_subclass__ = classmethod(on_subclass)


def _adapt(kind: Any) -> None:
    if hasattr(kind.for_run, "is_adapted"):
        return
    for_run = kind.for_run
    connect: Any = getattr(kind, "_connected", None)

    async def wrap(toolset: Any, ctx: ai.RunContext[Any]) -> Any:
        own = await for_run(toolset, ctx)
        # Journals without this branch may have used a connected toolset, which had cached its tools.
        if (body := workflow_body.get()) is None or not body.changed(f"{OWN_BRANCH}MCP steps"):
            return own
        return _Server(effects.with_own_session(own))

    def only_outside_workflows(method: Any, *, returns_self: bool) -> Any:
        @functools.wraps(method)
        async def call(toolset: Any, *arguments: Any) -> Any:
            if workflow_body.get() is None:
                return await method(toolset, *arguments)
            return toolset if returns_self else None

        return call

    def connected(toolset: Any) -> Any:
        if (body := workflow_body.get()) is not None:
            body.refuse("the workflow's function sends a request to an MCP server")
        return connect(toolset)

    vars(wrap)["is_adapted"] = True
    kind.for_run = wrap
    # This makes `async with agent:` work. Each run connects by itself.
    kind.__aenter__ = only_outside_workflows(kind.__aenter__, returns_self=True)
    kind.__aexit__ = only_outside_workflows(kind.__aexit__, returns_self=False)
    if connect is not None:
        kind._connected = connected


@dataclasses.dataclass
class _Listing:
    """The result of the step `list tools`."""

    tools: list[ai.ToolDefinition]
    instructions: ai.InstructionPart | None


@functools.cache
def _listings() -> TypeAdapter[_Listing]:
    return TypeAdapter(_Listing)


@dataclasses.dataclass
class _Server(ai.WrapperToolset[Any]):
    """One run's use of a server. Its first step in an attempt opens a session, which later ones share."""

    wrapped: Any

    def __post_init__(self) -> None:
        self._resources = runs.body().resources
        self._listing: _Listing | None = None
        self._is_open = False
        self._lock = asyncio.Lock()

    @property
    def id(self) -> str | None:
        return self.wrapped.id  # type: ignore[no-any-return]

    async def for_run(self, ctx: ai.RunContext[Any]) -> Any:  # noqa: ARG002
        return self

    async def __aexit__(self, *_: Any) -> None:
        self._resources.release(self._close)

    async def get_tools(self, ctx: ai.RunContext[Any]) -> dict[str, Any]:
        if effects.has_fixed_tools(self.wrapped):
            return await super().get_tools(ctx)
        if self._listing is None or not self.wrapped.cache_tools:
            self._listing = await self._list(effects.isolated(ctx))
        return {it.name: self.wrapped.tool_for_tool_def(it, ctx=ctx) for it in self._listing.tools}

    async def get_instructions(self, ctx: ai.RunContext[Any]) -> Any:
        if self._listing is None and self.wrapped.include_instructions:
            await self.get_tools(ctx)
        if self._listing is None:
            return await super().get_instructions(ctx)
        return self._listing.instructions

    async def call_tool(self, name: str, tool_args: Any, ctx: ai.RunContext[Any], tool: Any) -> Any:
        if workflow_body.get() is not None:
            hint = "give its agent capabilities=[SnakepitSteps()], and don't mark the tool as delegating"
            runs.body().refuse(f"the MCP tool {name} is called outside a step", hint)
        async with self._session():
            return await super().call_tool(name, tool_args, ctx, tool)

    async def _list(self, ctx: ai.RunContext[Any]) -> _Listing:
        has_run = False

        async def list_tools(toolset: str | None) -> Any:  # noqa: ARG001
            nonlocal has_run
            has_run = True
            with effects.threads(are_allowed=True):
                async with self._session():
                    tools = [it.tool_def for it in (await self.wrapped.get_tools(ctx)).values()]
                    listing = _Listing(tools, await self.wrapped.get_instructions(ctx))
            return _listings().dump_python(listing, mode="json", exclude_defaults=True)

        # An id that the program hasn't set is derived from the URL, which may change or be secret.
        name = effects.explicit_id(self.wrapped)
        try:
            stored = await runs.call_step(list_tools, "list tools", name, on_stop="interrupt")
        finally:
            telemetry.report_step(has_run=has_run)
        return _listings().validate_python(stored)

    @contextlib.asynccontextmanager
    async def _session(self) -> AsyncIterator[None]:
        self._resources.hold(self._close)
        try:
            async with self._lock:
                if not self._is_open:
                    await self.wrapped.__aenter__()
                    self._is_open = True
            yield
        except Exception as error:
            # The session may be broken, so the next try gets a new one.
            is_closed = getattr(error.__cause__, "code", None) in _SESSION_ERRORS
            if is_closed or not isinstance(error, outcomes.SIGNALS):
                with contextlib.suppress(Exception):
                    await self._close()
            raise

    async def _close(self) -> None:
        async with self._lock:
            try:
                if self._is_open:
                    self._is_open = False
                    await self.wrapped.__aexit__(None, None, None)
            finally:
                await effects.end_idle_servers(self.wrapped)
