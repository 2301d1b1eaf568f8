"""Lets a workflow's agent use MCP toolsets, which connect only inside steps."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
import functools
import inspect
import sys
from collections.abc import AsyncIterator
from contextvars import ContextVar
from typing import Any, Final, Self

import pydantic_ai as ai
from pydantic import TypeAdapter
from pydantic_ai.toolsets import DynamicToolset

from snakepit._running import workflow_body
from snakepit.integrations._pydantic_ai import internals, runs
from snakepit.integrations._pydantic_ai.run import SIGNALS, running_call
from snakepit.worker._workflows._model import OWN_BRANCH

# The extra of a tool's step during which a server has announced other tools.
TOOLS_CHANGED: Final = "tools_changed"
# While a run collects its tools: how many of its steps have had that extra.
tool_changes: Final = ContextVar("snakepit_tool_changes", default=0)
# MCP's codes for a closed connection and an unknown session. pydantic-ai passes these errors on to the model.
_SESSION_ERRORS: Final = (-32000, -32600)


def adapt(toolset: Any, *, for_run: bool = False) -> Any:
    """Wrap each `MCPToolset` in a toolset, and for a run, those that its factories will return."""
    # Importing it would be slow, and needs another package.
    if (module := sys.modules.get("pydantic_ai.mcp")) and isinstance(toolset, module.MCPToolset):
        internals.check_mcp()
        return _Unconnected(toolset)
    if toolset is None or isinstance(toolset, _Unconnected):
        return toolset
    if isinstance(toolset, DynamicToolset):
        return _adapt_factory(toolset) if for_run else toolset
    if isinstance(toolset, ai.WrapperToolset):
        inner = adapt(toolset.wrapped, for_run=for_run)
        return toolset if inner is toolset.wrapped else dataclasses.replace(toolset, wrapped=inner)
    if isinstance(toolset, ai.CombinedToolset):
        members = [adapt(it, for_run=for_run) for it in toolset.toolsets]
        is_same = all(new is old for new, old in zip(members, toolset.toolsets, strict=True))
        return toolset if is_same else dataclasses.replace(toolset, toolsets=members)
    return toolset.visit_and_replace(lambda leaf: leaf if leaf is toolset else adapt(leaf, for_run=for_run))


def _adapt_factory(toolset: DynamicToolset[Any]) -> DynamicToolset[Any]:
    # A run keeps its session for as long as it gets the same object.
    last: list[Any] = [None, None]

    async def create(ctx: ai.RunContext[Any]) -> Any:
        made = toolset.toolset_func(ctx)
        made = await made if inspect.isawaitable(made) else made
        if made is not last[0]:
            last[:] = made, adapt(made, for_run=True)
        return last[1]

    own = copy.copy(toolset)
    own.toolset_func = create
    return own


@dataclasses.dataclass
class _Unconnected(ai.WrapperToolset[Any]):
    """In a workflow, `async with agent:` doesn't connect, and each run gets its own session."""

    @property
    def id(self) -> str | None:
        return self.wrapped.id

    async def __aenter__(self) -> Self:
        return await super().__aenter__() if workflow_body.get() is None else self

    async def __aexit__(self, *details: Any) -> bool | None:
        return await super().__aexit__(*details) if workflow_body.get() is None else None

    async def for_run(self, ctx: ai.RunContext[Any]) -> Any:
        own = await self.wrapped.for_run(ctx)
        # Journals without this branch may have used a connected toolset, which had cached its tools.
        if (body := workflow_body.get()) is None or not body.changed(f"{OWN_BRANCH}MCP steps"):
            return own
        return _Server(internals.with_own_session(own), own)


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
    # The toolset that it has copied, which gets the server's notifications.
    original: Any

    def __post_init__(self) -> None:
        self._resources = runs.body().resources
        self._listing: _Listing | None = None
        self.wrapped.cache_tools = False
        # The changes of the tools that the run had recorded at the last listing, and that steps have noticed.
        self._listed_changes = 0
        self._noticed_changes = internals.count_tool_changes(self.original)
        self._is_open = False
        self._lock = asyncio.Lock()

    @property
    def id(self) -> str | None:
        return self.wrapped.id  # type: ignore[no-any-return]

    async def for_run(self, ctx: ai.RunContext[Any]) -> Any:  # noqa: ARG002
        return self

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: Any) -> None:
        self._resources.release(self._close)

    async def get_tools(self, ctx: ai.RunContext[Any]) -> dict[str, Any]:
        if internals.has_fixed_tools(self.wrapped):
            return await super().get_tools(ctx)
        is_outdated = self._listed_changes < tool_changes.get() or not self.original.cache_tools
        if self._listing is None or is_outdated:
            self._listed_changes = tool_changes.get()
            self._listing = await self._list(internals.isolated(ctx))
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
        try:
            async with self._session():
                return await super().call_tool(name, tool_args, ctx, tool)
        finally:
            changes = internals.count_tool_changes(self.original)
            if changes != self._noticed_changes and (call := running_call.get()) is not None:
                self._noticed_changes, call.extras[TOOLS_CHANGED] = changes, True

    async def _list(self, ctx: ai.RunContext[Any]) -> _Listing:
        async def list_tools(toolset: str | None) -> Any:  # noqa: ARG001
            async with self._session():
                self._noticed_changes = internals.count_tool_changes(self.original)
                tools = [it.tool_def for it in (await self.wrapped.get_tools(ctx)).values()]
                listing = _Listing(tools, await self.wrapped.get_instructions(ctx))
            return _listings().dump_python(listing, mode="json", exclude_defaults=True)

        # An id that the program hasn't set is derived from the URL, which may change or be secret.
        name = internals.explicit_id(self.wrapped)
        stored = await runs.call_step(list_tools, "list tools", name, on_stop="interrupt")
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
            if is_closed or not isinstance(error, SIGNALS):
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
                await internals.end_idle_servers(self.wrapped)
