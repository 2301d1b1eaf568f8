"""Tests of the key-value store for FastMCP, with real nodes."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import fastmcp
import pytest
from key_value.aio.errors import InvalidTTLError, SerializationError

from snakepit import Client, LocalCluster
from snakepit.integrations.fastmcp import SnakepitStore
from tests.frameworks.common import ODD_IDS, in_loop, new_prefix, text_of
from tests.support.waiting import WAIT_S, wait_until

EXAMPLE = Path(__file__).parents[2] / "examples/fastmcp_server.py"


@in_loop
async def test_values_of_all_kinds(cluster: LocalCluster) -> None:
    values = [None, True, 0, -1.5, 10**30, "", "Zoë 🐍\0", [1, [2, {"a": None}]], {}, text_of(1, 3_000_000)]
    async with SnakepitStore(cluster.endpoints, prefix=new_prefix()) as store:
        assert await store.get("key") is None
        for value in values:
            await store.put("key", {"value": value})
            assert await store.get("key") == {"value": value}
        await store.put("key", {})
        with pytest.raises(SerializationError):
            await store.put("key", {"value": datetime.now(UTC)})
        assert await store.get("key") == {}
        assert [await store.delete("key"), await store.delete("key")] == [True, False]


@in_loop
async def test_any_text_is_a_key_or_a_collection(cluster: LocalCluster) -> None:
    values = [{"id": text} for text in ODD_IDS]
    async with cluster.connect_async() as client:
        store, other = (SnakepitStore(client, prefix=new_prefix()) for _ in range(2))
        await store.put_many(ODD_IDS, values)
        for text in ODD_IDS:
            await store.put("a", {"collection": text}, collection=text)
        assert await store.get_many([*ODD_IDS, "missing"]) == [*values, None]
        for text in ODD_IDS:
            assert await store.get("a", collection=text) == {"collection": text}
        assert await other.get("a") is None
        await other.close()
        assert await store.delete_many([*ODD_IDS, "missing"]) == len(ODD_IDS)


@in_loop
async def test_time_to_live(cluster: LocalCluster) -> None:
    prefix = new_prefix()
    async with cluster.connect_async() as client, SnakepitStore(client, prefix=prefix) as store:
        await store.put("short", {"a": 1}, ttl=0.2)
        await store.put("long", {"a": 2}, ttl=3600)
        await store.put("lasting", {"a": 3}, ttl=1)
        await store.put("lasting", {"a": 3})
        with pytest.raises(InvalidTTLError):
            await store.put("long", {}, ttl=-1)
        (value, ttl_s), lasting = await store.ttl_many(["long", "lasting"])
        assert (value, lasting) == ({"a": 2}, ({"a": 3}, None))
        assert ttl_s is not None
        assert 0 < ttl_s <= 3600
        with cluster.connect() as observer:
            wait_until(lambda: len(list(observer.sessions(f"{prefix}*"))) == 2)
            ends = [info.expires_at for info in observer.sessions(f"{prefix}*")]
        assert max(filter(None, ends)) > datetime.now(UTC) + timedelta(days=99 * 365)
        assert await store.get("short") is None


@in_loop
async def test_entries_move_out_of_programs_which_every_user_can_read(cluster: LocalCluster) -> None:
    prefix = new_prefix()

    def store_as_before(client: Client, key: str, *, is_large: bool = False) -> None:
        program_id = f"{prefix}key-value/tokens/{hashlib.sha256(key.encode()).hexdigest()[:40]}"
        text = json.dumps({"value": {"token": key}, "version": 1})
        if is_large:
            client.create_session(f"{program_id}/1").extend("value", [text])
        client.programs.put(program_id, f"{program_id}/1" if is_large else text.encode(), ttl_s=3600)

    with cluster.connect() as client:
        store_as_before(client, "small")
        store_as_before(client, "large", is_large=True)
        async with SnakepitStore(cluster.endpoints, prefix=prefix, default_collection="tokens") as store:
            await store.put("late", {"token": "replaced"})
            assert not list(client.programs.list(f"{prefix}*"))
            # A server of an earlier release still writes programs.
            store_as_before(client, "late")
            keys = ["small", "large", "late"]
            assert await store.get_many(keys) == [{"token": key} for key in keys]
        assert not list(client.programs.list(f"{prefix}*"))
        ends = [info.expires_at for info in client.sessions(f"{prefix}*")]
        assert len(ends) == len(keys)
        assert max(filter(None, ends)) < datetime.now(UTC) + timedelta(hours=2)


@in_loop
async def test_three_writers(three_nodes: LocalCluster) -> None:
    prefix = new_prefix()

    async def write(writer: int) -> None:
        async with SnakepitStore(three_nodes.endpoints[writer], prefix=prefix) as store:
            for number in range(10):
                await store.put(f"{writer}-{number}", {"number": number})

    await asyncio.gather(*map(write, range(3)))
    async with SnakepitStore(three_nodes.endpoints, prefix=prefix) as store:
        found = await store.get_many([f"{writer}-{number}" for writer in range(3) for number in range(10)])
    assert found == [{"number": number} for number in range(10)] * 3


@contextlib.contextmanager
def example_server(cluster: LocalCluster, port: int) -> Iterator[subprocess.Popen[bytes]]:
    environment = os.environ | {"SNAKEPIT_ENDPOINTS": ",".join(cluster.endpoints)}
    with subprocess.Popen([sys.executable, EXAMPLE, str(port)], env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


async def call(port: int, tool: str, **arguments: str) -> object:
    async with fastmcp.Client(f"http://127.0.0.1:{port}/mcp") as client:
        return (await client.call_tool(tool, arguments)).data


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_two_servers_share_a_session(cluster: LocalCluster, reserve_port: Callable[[], int]) -> None:
    first, second = reserve_port(), reserve_port()
    with example_server(cluster, first) as process, example_server(cluster, second):
        # To import FastMCP takes long.
        wait_until(lambda: listens(first) and listens(second), 3 * WAIT_S)
        session_id = str(asyncio.run(call(first, "create_session")))

        def add(port: int, item: str) -> object:
            return asyncio.run(call(port, "add_to_cart", session_id=session_id, item=item))

        assert add(second, "tea") == ["tea"]
        assert add(first, "milk") == ["tea", "milk"]
        process.kill()
        assert add(second, "rice") == ["tea", "milk", "rice"]
