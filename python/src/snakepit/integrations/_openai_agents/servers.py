"""Records the tool lists of MCP servers, and connects to the servers inside a workflow's steps."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import copy
from typing import Any, Final

from mcp.types import Tool

from snakepit._running import workflow_body
from snakepit.integrations._openai_agents.runs import current_run, record

# By the identity of their servers, while a workflow uses them. Only the loop of the steps touches this.
_connections: Final[dict[int, _Connection]] = {}


def adapt(server: Any) -> Any:
    """A copy of a server. Its calls need no steps, because they are inside those of its tools."""
    body: Any = workflow_body.get()
    use = None if body is None else _Use(server, body.resources)

    async def list_tools(*positional: Any, **named: Any) -> list[Tool]:
        async def fetch() -> list[Any]:
            if use is not None:
                await use.connect()
            try:
                tools = await server.list_tools(*positional, **named)
            except Exception:
                # The server may have died, so the next try reconnects.
                if use is not None:
                    await use.disconnect()
                raise
            return [tool.model_dump(mode="json", by_alias=True, exclude_unset=True) for tool in tools]

        # The server's name is no key, because it may be derived from a URL that changes or is secret.
        run = current_run.get()
        if run is None or not run.is_recorded:
            return [*await server.list_tools(*positional, **named)]
        listed = await record(
            "list tools", [run.agent_name, run.parent and run.parent.id], fetch, "interrupt"
        )
        return [Tool.model_validate(tool) for tool in listed]

    async def call_tool(*positional: Any, **named: Any) -> Any:
        if use is not None:
            await use.connect()
        return await server.call_tool(*positional, **named)

    adapted = copy.copy(server)
    vars(adapted).update(list_tools=list_tools, call_tool=call_tool)
    return adapted


class _Connection:
    """A server's session, which must be opened and closed by the same task."""

    def __init__(self, server: Any) -> None:
        self.users: set[_Use] = set()
        self.is_open: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._is_done = asyncio.Event()
        self.task = asyncio.create_task(self._hold(server), context=contextvars.Context())

    @property
    def is_closing(self) -> bool:
        return self._is_done.is_set()

    async def close(self) -> None:
        self._is_done.set()
        await asyncio.wait([self.task])

    async def _hold(self, server: Any) -> None:
        try:
            await server.connect()
            self.is_open.set_result(None)
            await self._is_done.wait()
        except Exception as error:
            self.is_open.set_exception(error)
        finally:
            self._is_done.set()
            with contextlib.suppress(Exception):
                await server.cleanup()
            del _connections[id(server)]


class _Use:
    """One attempt's use of a server. Attempts that overlap share its session, as runs do outside of jobs."""

    def __init__(self, server: Any, resources: Any) -> None:
        self._server, self._resources = server, resources

    async def connect(self) -> None:
        """Open a session, unless the program or another attempt has one."""
        key = id(self._server)
        while (connection := _connections.get(key)) is not None and connection.is_closing:
            await asyncio.wait([connection.task])
        if connection is None:
            if getattr(self._server, "session", None) is not None:
                return
            connection = _connections[key] = _Connection(self._server)
        connection.users.add(self)
        self._resources.hold(self._release)
        await asyncio.shield(connection.is_open)

    async def disconnect(self) -> None:
        """Close the session for all of its users."""
        if (connection := _connections.get(id(self._server))) is not None:
            await connection.close()

    async def _release(self) -> None:
        if (connection := _connections.get(id(self._server))) is not None:
            connection.users.discard(self)
            if not connection.users:
                await connection.close()
