"""Tests of how a stream hands out the items that arrive in one update of a job."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from snakepit._client._job_reader import JobReader
from snakepit._client._ops.tools import CallOptions
from snakepit._client._tool_stream import ToolStream
from snakepit._proto.session_v1_pb2 import JobItem, JobUpdate
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest
from snakepit._values._encoding import encode
from snakepit.errors import StreamInterrupted


def items(*values: object) -> JobUpdate:
    update = JobUpdate()
    for number, (value, payload) in enumerate(map(encode, values)):
        update.items.append(JobItem(number=number, offset=f"o{number}", value=value, binary_value=payload))
    return update


def stream_of(*updates: JobUpdate, **options: Any) -> ToolStream[Any]:
    job = JobReader((), 1)
    for update in (JobUpdate(job_id="j@s"), *updates):
        job.receive(update)
    call = replace(job.call(), request=ExecuteToolRequest(tool_name="words"))
    endpoints = Mock(count=1, budget_s=lambda *_: 1.0, explain=lambda error: error)
    return ToolStream(endpoints, call, CallOptions(), job=job, **options)


def test_the_position_follows_each_item_however_it_is_read() -> None:
    stream = stream_of(items("a", b"b", ["c"], "d"))
    assert (next(stream), stream.number, stream.offset) == ("a", 0, "o0")
    assert (next(stream), stream.number, stream.offset) == (b"b", 1, "o1")
    chunk = next(stream.chunks())
    assert (chunk.value, chunk.number, stream.number, stream.offset) == (["c"], 2, 2, "o2")
    stream.close()
    assert (list(stream), stream.offset) == ([], "o2")


def test_items_are_converted_and_a_restart_comes_in_its_turn() -> None:
    stream = stream_of(items("a"), JobUpdate(restart=True), items("b"), convert_item=str.upper)
    assert next(stream) == "A"
    with pytest.raises(StreamInterrupted):
        next(stream)
    assert next(stream.chunks()).value == "B"
