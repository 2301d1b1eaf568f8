"""Tests that a client that has seen a restored cluster tells all nodes, and so avoids the old cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from snakepit import errors
from snakepit._transport._histories import LINES_MAX, Histories
from snakepit._transport._http2 import headers
from snakepit._transport._methods import HISTORY
from tests.support import surfaces
from tests.support.fake_node import FakeNode
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import RealNode, needs_nodes
from tests.support.waiting import WAIT_S, eventually

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


def seen(*values: str) -> str:
    histories = Histories()
    for value in values:
        histories.read([("other", "ff.9"), (HISTORY, value)])
    return str(dict(histories.headers).get(HISTORY, ""))


def test_the_highest_rank_of_each_line_is_kept() -> None:
    assert seen("ab.9", "cd.1", "ab.10", "ab.2", f"ef.{2**64 - 1}") == f"cd.1,ab.10,ef.{2**64 - 1}"


def test_the_oldest_line_is_forgotten() -> None:
    values = [f"{line:02x}.1" for line in range(LINES_MAX + 1)]
    assert seen(*values) == ",".join(values[1:])


@pytest.mark.parametrize(
    "value",
    [
        "",
        "ab",
        "ab.",
        ".1",
        "ab.0",
        "ab.-1",
        "xy.1",
        "ab.1.2",
        "ab.1\n",
        "ab.\u0661",
        f"ab.{2**64}",
        "a" * 999 + ".1",
    ],
)
def test_malformed_values_are_ignored(value: str) -> None:
    assert seen(value) == ""


NAMES = st.sampled_from([HISTORY, f"{HISTORY}-2", ":status", "content-type", "www-authenticate", "x"])
VALUES = st.sampled_from([HISTORY, "200", "", "ab.1", "cd.2", "a" * 300])


@given(st.lists(st.tuples(NAMES, VALUES)), st.booleans(), st.booleans())
def test_a_header_is_found_in_any_block(pairs: list[tuple[str, str]], huffman: bool, secret: bool) -> None:
    encoder = hpack.Encoder()
    encoder.header_table_size = 0
    block = encoder.encode([(*pair, secret) for pair in pairs], huffman=huffman)
    assert list(headers.find(block, HISTORY)) == [pair for pair in pairs if pair[0] == HISTORY][:1]


@given(st.binary(), st.binary())
def test_a_damaged_block_raises_nothing(before: bytes, after: bytes) -> None:
    headers.find(before + b"\x00\x12" + HISTORY.encode() + after, HISTORY)


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest, transport: str) -> Iterator[Any]:
    opened = contextlib.contextmanager(surfaces.connect)
    with contextlib.ExitStack() as stack:
        yield lambda endpoints, **options: stack.enter_context(opened(request.param, endpoints, **options))


def watch(client: Any) -> None:
    with client.session("s1").watch() as updates:
        next(updates)


REQUESTS: dict[str, Callable[[Any], object]] = {
    "call": lambda client: client.session("s1").get("x"),
    "watch": watch,
    "stream": lambda client: list(client.stream("count")),
}


@pytest.fixture
def client(connect: Any, node: FakeNode) -> Any:
    client = connect(f"unix:{node.socket}", timeout_s=WAIT_S)
    client.session("s1").put("x", 1)
    return client


def sent(node: FakeNode) -> list[str | None]:
    """The header of each request since the last call of this function."""
    values = [metadata.get(HISTORY) for _, metadata in node.bridge.metadata]
    node.bridge.metadata.clear()
    return values


@pytest.mark.parametrize("kind", REQUESTS)
def test_each_kind_of_request_learns_and_tells(client: Any, node: FakeNode, kind: str) -> None:
    REQUESTS[kind](client)
    assert set(sent(node)) == {None}
    for history, expected in (("ab.2", "ab.2"), ("ab.1", "ab.2"), ("wrong", "ab.2"), ("cd.1", "ab.2,cd.1")):
        node.bridge.history = history
        REQUESTS[kind](client)
        sent(node)
        client.ping()
        REQUESTS[kind](client)
        assert sent(node) == [expected] * 2


@pytest.mark.parametrize("kind", REQUESTS)
def test_the_next_attempt_tells_what_an_error_has_named(client: Any, node: FakeNode, kind: str) -> None:
    # Before its first stream, the asyncio client lists the tools, which must not get the failure.
    REQUESTS[kind](client)
    sent(node)
    node.bridge.history = "wrong"
    node.bridge.fail_next = [(UNAVAILABLE, "no leader", {"done": "no", "history": "ab.3"})]
    if kind == "stream":
        # The stream of a tool has only one attempt to begin.
        with pytest.raises(errors.Unavailable):
            REQUESTS[kind](client)
    REQUESTS[kind](client)
    assert sent(node) == [None, "ab.3"]


@pytest.fixture
def real_nodes(tmp_path: Path, reserve_port: Callable[[], int]) -> Iterator[list[RealNode]]:
    """Three nodes, and node 1 once more with other ports."""
    numbers = {"1": 1, "2": 2, "3": 3, "restored": 1}
    nodes = [RealNode(tmp_path / name, number, reserve_port()) for name, number in numbers.items()]
    yield nodes
    for node in nodes:
        node.kill()


@needs_nodes
def test_a_client_never_returns_to_the_cluster_before_a_restore(
    connect: Any, real_nodes: list[RealNode]
) -> None:
    *old, restored = real_nodes
    for node in old:
        node.start()
    snakepit("cluster", "init", "--endpoints", ",".join(node.address for node in old))
    client = connect([node.address for node in real_nodes], timeout_s=WAIT_S)
    session = client.create_session("s")
    session.put("n", "old")
    # After this read, node 1 has applied the write.
    assert connect(old[0].address, timeout_s=WAIT_S).session("s").get("n") == "old"
    for node in reversed(old):
        node.kill()

    snakepit("restore", str(old[0].data), "--config", str(restored.settings))
    restored.start()
    assert session.get("n") == "old"
    session.put("n", "new")
    impatient = connect([node.address for node in real_nodes], timeout_s=3)
    assert eventually(lambda: read(impatient)) == "new"
    restored.kill()

    for node in old[1:]:
        node.start()
    # Nothing tells these nodes about the restore, so they serve clients that have not seen it.
    assert connect([node.address for node in old[1:]], timeout_s=WAIT_S).session("s").get("n") == "old"
    eventually(lambda: is_refused(lambda: impatient.session("s").get("n")))
    eventually(lambda: is_refused(lambda: impatient.session("s").put("n", "lost")))

    restored.start()
    assert session.get("n") == "new"


def read(client: Any) -> Any:
    """Read with a short time limit, which can pass on a busy machine."""
    try:
        return client.session("s").get("n")
    except (errors.Unavailable, errors.Unknown) as error:
        raise AssertionError(error) from error


def is_refused(request: Callable[[], object]) -> None:
    """An answer fails the test. An attempt that its time limit has interrupted shows nothing."""
    with pytest.raises((errors.Unavailable, errors.Unknown)) as caught:
        request()
    assert caught.type is errors.Unavailable
