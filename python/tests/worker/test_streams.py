"""Tests of streaming tools and their credits."""

from __future__ import annotations

import json

import pytest

from snakepit._proto import worker_v1_pb2 as wire
from tests.support.fake_node import FakeNode, Link
from tests.support.waiting import wait_until


def _credit(link: Link, sequence: int, credits: int) -> None:
    link.send(wire.ToWorker(chunk_credits=wire.ChunkCredits(sequence=sequence, credits=credits)))


@pytest.mark.parametrize("tool", ["count", "count_async"])
def test_chunks_wait_for_credits(node: FakeNode, tool: str) -> None:
    link, _ = node.start(SNAKEPIT_WORKER_SLOTS="2")
    stream = link.call(tool, n=10, stream=True)
    assert link.wait(lambda: len(link.chunks.get(stream, [])) == 4)
    wait_until(lambda: link.ask("yielded") >= 5)
    assert link.beats(2)
    assert len(link.chunks[stream]) == 4
    # The tool is at most one chunk ahead of its credits.
    assert link.ask("yielded") == 5
    _credit(link, stream, 2)
    assert link.wait(lambda: len(link.chunks[stream]) == 6)
    _credit(link, stream, 100)
    assert link.result(stream).success
    chunks = link.chunks[stream]
    assert [chunk.chunk_id for chunk in chunks] == [f"{tool}-{n}" for n in range(10)]
    if tool == "count":
        assert json.loads(chunks[9].data) == {"n": 9}
        assert [chunk.is_final for chunk in chunks] == [False] * 9 + [True]
    assert json.loads(chunks[4].data) == 4


@pytest.mark.parametrize("tool", ["count", "count_async"])
def test_waiting_stream_is_cancelled(link: Link, tool: str) -> None:
    stream = link.call(tool, n=100, stream=True)
    assert link.wait(lambda: len(link.chunks.get(stream, [])) == 4)
    link.cancel(stream)
    assert link.error(stream).type == "Cancelled"
    assert len(link.chunks[stream]) == 4
    if tool == "count":
        assert link.ask("ran") == ["closed"]


@pytest.mark.parametrize(("sendable", "returned"), [(True, b'"done"'), (False, b"null")])
def test_async_tool_ends_its_stream_whatever_it_returns(link: Link, sendable: bool, returned: bytes) -> None:
    result = link.result(link.call("prepare_stream", sendable=sendable, stream=True))
    assert (result.success, result.value.value) == (True, returned)


def test_error_ends_a_stream(link: Link) -> None:
    stream = link.call("break_off", stream=True)
    error = link.error(stream)
    assert (error.type, error.message) == ("RuntimeError", "half way")
    assert len(link.chunks[stream]) == 1


@pytest.mark.parametrize("tool", ["count", "count_async"])
def test_generator_in_an_ordinary_call_is_an_error(link: Link, tool: str) -> None:
    error = link.error(link.call(tool, n=3))
    assert error.type == "Invalid"
    assert "use a streaming call" in error.message


def test_single_value_becomes_one_chunk(link: Link) -> None:
    stream = link.call("echo", value=[1], stream=True)
    assert link.result(stream).success
    assert [json.loads(chunk.data) for chunk in link.chunks[stream]] == [[1]]
