"""Tests of the time limits of calls and streams, with a real node."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Iterator
from typing import Any

import pytest

from snakepit import CallOptions, LocalCluster, errors
from tests.support import surfaces
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S

pytestmark = needs_nodes
SHORT = {"size": 1, "call_timeout_ms": 1000}
# A call waits 100 ms for a worker at most, and only one call can wait.
CROWDED = {"size": 1, "queue_max": 1, "queue_timeout_ms": 100}


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(workers=1) as cluster, cluster.connect() as client:
        for name, settings in (("short", SHORT), ("crowded", CROWDED)):
            client.put_pool(
                name, {"adapter": "tests.support.user_tools", "python": sys.executable, **settings}
            )
            call_when_known(client, name)
        yield cluster


def call_when_known(client: Any, pool: str) -> None:
    """Call a tool of a new pool. The node knows its tools only after the first worker has started."""
    deadline = time.monotonic() + 60
    while True:
        try:
            client.call("nap", s=0, options=CallOptions(pool=pool, timeout_s=120))
        except errors.NotFound:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        else:
            return


@pytest.fixture(params=["sync", "async"])
def client(node: LocalCluster, request: pytest.FixtureRequest) -> Iterator[Any]:
    yield from surfaces.connect(request.param, node.endpoints)


def test_pool_limits_calls_without_a_limit(client: Any) -> None:
    with pytest.raises(errors.Unknown, match="deadline has passed") as caught:
        client.call("doze", s=FOREVER_S, pool="short")
    assert "timeout_s" in caught.value.hint
    with pytest.raises(errors.Unknown, match="deadline has passed") as caught:
        list(client.stream("naps", s=0.05, count=100_000, pool="short"))
    assert "timeout_s" in caught.value.hint


def test_own_limit_takes_precedence(client: Any) -> None:
    assert client.call("nap", s=1.2, pool="short", timeout_s=WAIT_S).value == 1.2
    assert list(client.stream("naps", s=0.3, count=4, pool="short", timeout_s=WAIT_S)) == [0, 1, 2, 3]
    with pytest.raises(errors.Unknown) as caught:
        client.call("doze", s=FOREVER_S, timeout_s=0.5)
    assert "timeout_s" in caught.value.hint


def test_many_calls_at_once(node: LocalCluster) -> None:
    async def main() -> list[float]:
        async with node.connect_async() as client:
            calls = (client.call("nap", s=0.02, pool="crowded") for _ in range(30))
            return [result.value for result in await asyncio.gather(*calls)]

    assert asyncio.run(main()) == [0.02] * 30
