"""Test your tools without a cluster.

`connect` returns a client that runs an adapter's tools in the current process. As in a real worker, arguments
are converted, results are encoded, and exceptions are raised as `ToolError`::

    import my_tools
    from snakepit import testing


    def test_add() -> None:
        with testing.connect(my_tools) as client:
            session = client.create_session("s")
            assert client.call("add", session, amount=2.5).value == 2.5
            assert session["total"] == 2.5

Sessions are kept in memory, and enforce types and constraints like a real node. Jobs run only while your test
waits for one or calls `run_jobs`. Watches, locks, pools, programs, cron and the event log are not supported
and raise Refused; use `snakepit.LocalCluster` to test them. Rate limits are ignored.
"""

from __future__ import annotations

import asyncio

from snakepit._client._aio_client import AsyncClient
from snakepit._client._client import Client
from snakepit._client._sender import AsyncSender, Sender
from snakepit._offers.source import Source
from snakepit._testing._node import AsyncMemoryEndpoints, MemoryEndpoints, Node
from snakepit._values._codec import Codec

__all__ = ["AsyncMemoryClient", "MemoryClient", "connect", "connect_async"]


def connect(adapter: Source, *, principal: str = "test", typed_results: bool = False) -> MemoryClient:
    """Create an in-memory client for `adapter`: a module, a class, an import path or a list of functions.

    Raises the same errors as a worker would when loading the adapter. Changes are attributed to `principal`.
    Set `typed_results` if the adapter's pool has this setting.
    """
    return MemoryClient(MemoryEndpoints(Node(adapter, principal, typed_results=typed_results)))


def connect_async(
    adapter: Source, *, principal: str = "test", typed_results: bool = False
) -> AsyncMemoryClient:
    """The asyncio version of `connect`, for example for testing a web service."""
    return AsyncMemoryClient(AsyncMemoryEndpoints(Node(adapter, principal, typed_results=typed_results)))


class MemoryClient(Client):
    """The in-memory client that `connect` returns. Its jobs use a fake clock that `run_jobs` advances."""

    def __init__(self, transport: MemoryEndpoints) -> None:
        self._endpoints = transport
        self._codec = Codec()
        self._sender = Sender(transport)
        self._jobs = transport.node.jobs

    def run_jobs(self, *, advance_s: float = 0) -> int:
        """Run all due jobs, including any that they submit. Returns the number of attempts.

        `advance_s` advances the clock by that many seconds, running each job as it becomes due.
        """
        return self._jobs.run_due(advance_s)


class AsyncMemoryClient(AsyncClient):
    """The in-memory client that `connect_async` returns."""

    def __init__(self, transport: AsyncMemoryEndpoints) -> None:
        self._endpoints = transport
        self._codec = Codec()
        self._sender = AsyncSender(transport)
        self._jobs = transport.node.jobs

    async def run_jobs(self, *, advance_s: float = 0) -> int:
        """Run all due jobs, including any that they submit. Returns the number of attempts.

        `advance_s` advances the clock by that many seconds, running each job as it becomes due.
        """
        return await asyncio.to_thread(self._jobs.run_due, advance_s)
