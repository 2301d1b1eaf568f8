"""Tests of adapters without a cluster.

`connect` gives a client that runs the tools of an adapter in this process, as a worker does: arguments are
converted, results are encoded, and errors arrive as `ToolError`::

    import my_tools
    from snakepit import testing


    def test_add() -> None:
        with testing.connect(my_tools) as client:
            session = client.create_session("s")
            assert client.call("add", session, amount=2.5).value == 2.5
            assert session["total"] == 2.5

Sessions are in memory, and check types and constraints as nodes do. Jobs run only while the test waits for
one, or calls `run_jobs`. Watches, locks, pools, programs, cron and the log raise Refused; test them with
`snakepit.LocalCluster`.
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


def connect(adapter: Source, *, principal: str = "test") -> MemoryClient:
    """Create a client for the tools of `adapter`: a module, a class, the path of one, or a list of functions.

    Raises the same errors as a worker that loads the adapter. `principal` is the author of changes.
    """
    return MemoryClient(MemoryEndpoints(Node(adapter, principal)))


def connect_async(adapter: Source, *, principal: str = "test") -> AsyncMemoryClient:
    """`connect` for asyncio, for example to test a web service."""
    return AsyncMemoryClient(AsyncMemoryEndpoints(Node(adapter, principal)))


class MemoryClient(Client):
    """The client that `connect` creates. Its jobs have a clock of their own, which stands still."""

    def __init__(self, transport: MemoryEndpoints) -> None:
        self._endpoints = transport
        self._codec = Codec()
        self._sender = Sender(transport)
        self._jobs = transport.node.jobs

    def run_jobs(self, *, advance_s: float = 0) -> int:
        """Run all jobs that are due, also those that they submit. Returns the number of attempts.

        With `advance_s`, the clock moves on by this time, and each job runs when it becomes due.
        """
        return self._jobs.run_due(advance_s)


class AsyncMemoryClient(AsyncClient):
    """The client that `connect_async` creates."""

    def __init__(self, transport: AsyncMemoryEndpoints) -> None:
        self._endpoints = transport
        self._codec = Codec()
        self._sender = AsyncSender(transport)
        self._jobs = transport.node.jobs

    async def run_jobs(self, *, advance_s: float = 0) -> int:
        """Run all jobs that are due, also those that they submit. Returns the number of attempts.

        With `advance_s`, the clock moves on by this time, and each job runs when it becomes due.
        """
        return await asyncio.to_thread(self._jobs.run_due, advance_s)
