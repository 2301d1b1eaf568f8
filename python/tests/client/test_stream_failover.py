"""Which node gets a stream, if only one of the client's addresses works, as with `snakepit dev`."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from snakepit import LocalCluster, connect, errors
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.api.tools", workers=1) as cluster:
        yield cluster


def test_a_stream_finds_the_node_and_its_exception_does_not_move_the_client(
    node: LocalCluster, reserve_port: Callable[[], int]
) -> None:
    first, last = (f"127.0.0.1:{reserve_port()}" for _ in range(2))
    with connect([first, *node.endpoints, last]) as client:
        for _ in range(3):
            with pytest.raises(errors.ToolError, match="spilled"):
                list(client.stream("spill"))
            assert client._endpoints._first == 1


def test_a_stream_fails_after_one_round_of_nodes(reserve_port: Callable[[], int]) -> None:
    with connect([f"127.0.0.1:{reserve_port()}" for _ in range(2)]) as client:
        with pytest.raises(errors.Unavailable) as raised:
            list(client.stream("spill"))
        assert not raised.value.maybe_done
