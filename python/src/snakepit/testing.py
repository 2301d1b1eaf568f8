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

Sessions are in memory, and check types and constraints as nodes do. Watches, locks, pools, programs and the
log raise Refused; test them with `snakepit.LocalCluster`.
"""

from __future__ import annotations

from snakepit._client._aio_client import AsyncClient
from snakepit._client._client import Client
from snakepit._client._sender import AsyncSender, Sender
from snakepit._offers.source import Source
from snakepit._testing._node import AsyncMemoryEndpoints, MemoryEndpoints, Node
from snakepit._values._codec import Codec

__all__ = ["connect", "connect_async"]


def connect(adapter: Source, *, principal: str = "test") -> Client:
    """Create a client for the tools of `adapter`: a module, a class, the path of one, or a list of functions.

    Raises the same errors as a worker that loads the adapter. `principal` is the author of changes.
    """
    return _MemoryClient(MemoryEndpoints(Node(adapter, principal)))


def connect_async(adapter: Source, *, principal: str = "test") -> AsyncClient:
    """`connect` for asyncio, for example to test a web service."""
    return _AsyncMemoryClient(AsyncMemoryEndpoints(Node(adapter, principal)))


class _MemoryClient(Client):
    def __init__(self, endpoints: MemoryEndpoints) -> None:
        self._endpoints = endpoints
        self._codec = Codec()
        self._sender = Sender(endpoints)


class _AsyncMemoryClient(AsyncClient):
    def __init__(self, endpoints: AsyncMemoryEndpoints) -> None:
        self._endpoints = endpoints
        self._codec = Codec()
        self._sender = AsyncSender(endpoints)
