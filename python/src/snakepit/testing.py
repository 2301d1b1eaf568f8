"""Test your tools without a cluster.

`connect` returns a client that runs a project's tools in the current process. As in a real worker, arguments
are converted, results are encoded, and exceptions are raised as `ToolError`::

    from snakepit import testing


    def test_add() -> None:
        with testing.connect(project=__file__) as client:
            session = client.create_session("s")
            assert client.call("add", session, amount=2.5).value == 2.5
            assert session["total"] == 2.5

Sessions are kept in memory, and enforce types, constraints, access rules and erasures like a real node. Jobs
run only while your test waits for one or calls `run_jobs`, with the context variables that it has then.
Watches, locks, pools, programs, cron and the event log raise Refused; use `snakepit.LocalCluster` to test
them. An option that isn't enforced, such as an exceeded timeout or rate limit, causes a RuntimeWarning.
"""

from __future__ import annotations

import asyncio
import os
from datetime import timedelta

from snakepit._client._aio_client import AsyncClient
from snakepit._client._client import Client
from snakepit._client._sender import AsyncSender, Sender
from snakepit._local._project import read_project
from snakepit._offers.source import Source
from snakepit._testing._endpoints import AsyncMemoryEndpoints, MemoryEndpoints
from snakepit._testing._node import Node
from snakepit._testing._pool import Pool
from snakepit._values._codec import Codec

__all__ = ["AsyncMemoryClient", "MemoryClient", "connect", "connect_async"]


def connect(
    adapter: Source | None = None,
    *,
    project: str | os.PathLike[str] | None = None,
    principal: str = "test",
    typed_results: bool | None = None,
) -> MemoryClient:
    """Create an in-memory client. Raises the same errors as a worker would when loading the adapter.

    - `project`: a project's directory, or any file in it, such as `__file__`. Its tools run with its
      settings, and a client that they create without endpoints uses the in-memory sessions.
    - `adapter`: a module, a class, an import path or a list of functions. Defaults to the project's adapter.
      Without a project, it runs as in a pool with one slot.
    - `principal`: the caller that changes are attributed to.
    - `typed_results`: overrides this pool setting.
    """
    pool = Pool(adapter, None if project is None else read_project(project), typed_results)
    return MemoryClient(MemoryEndpoints(Node(pool, principal)))


def connect_async(
    adapter: Source | None = None,
    *,
    project: str | os.PathLike[str] | None = None,
    principal: str = "test",
    typed_results: bool | None = None,
) -> AsyncMemoryClient:
    """The asyncio version of `connect`, for example for testing a web service."""
    pool = Pool(adapter, None if project is None else read_project(project), typed_results)
    return AsyncMemoryClient(AsyncMemoryEndpoints(Node(pool, principal)))


class MemoryClient(Client):
    """The in-memory client that `connect` returns. Its jobs use a fake clock that `run_jobs` advances."""

    def __init__(self, transport: MemoryEndpoints) -> None:
        self._endpoints = transport
        self._codec = Codec()
        self._sender = Sender(transport)
        self._jobs = transport.node.jobs

    def run_jobs(self, *, advance_s: float | timedelta = 0) -> int:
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

    async def run_jobs(self, *, advance_s: float | timedelta = 0) -> int:
        """Run all due jobs, including any that they submit. Returns the number of attempts.

        `advance_s` advances the clock by that many seconds, running each job as it becomes due.
        """
        return await asyncio.to_thread(self._jobs.run_due, advance_s)
