"""Tests of the Python values in events of the log."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import pytest

from snakepit._client._ops.log import LogEvent, decode_event
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import events_v1_pb2 as events
from snakepit._values import _encoding

Value = events.Value
NESTED = {"a": [1, math.inf, b"\xff"]}


def logged(**payload: Any) -> LogEvent:
    event = events.Event(position=1, time_ms=1000, **payload)
    return decode_event(cluster.StoredEvent(position=1, event=event.SerializeToString()))


@pytest.mark.parametrize(
    ("stored", "value"),
    [
        (Value(integer_value=3), 3),
        (Value(big_integer_value=str(2**70)), 2**70),
        (Value(float_value=0.5), 0.5),
        (Value(string_value="3"), "3"),
        (Value(boolean_value=False), False),
        (Value(null_value=True), None),
        (Value(bytes_value=b"\xff"), b"\xff"),
        (Value(map_json=_encoding.encode_json(NESTED).decode()), NESTED),
        (Value(list_json="[1,2]"), [1, 2]),
        (
            Value(sealed_value=events.Sealed(key_id="k", data=b"x")),
            {"__snakepit_sealed__": b"x", "key_id": "k"},
        ),
    ],
)
def test_value(stored: events.Value, value: object) -> None:
    event = logged(variable_set=events.VariableSet(name="x", value=stored, version=2, metadata={"a": "b"}))
    fields = event.fields
    assert fields.pop("value") == value
    assert fields == {"id": "", "name": "x", "metadata": {"a": "b"}, "version": 2, "type": "", "access": {}}
    # Programs for earlier releases read the JSON of the message.
    assert event.change["version"] == "2"


def test_array() -> None:
    array = events.Array(dtype="float32", shape=[2, 1], data=np.array([1, 2], "<f4").tobytes())
    event = logged(program_put=events.ProgramPut(program_id="p", value=Value(array_value=array)))
    value = event.fields["value"]
    assert (value.dtype, value.tolist()) == (np.float32, [[1.0], [2.0]])


def test_jobs() -> None:
    event = logged(job_submitted=events.JobSubmitted(name="j", options=events.JobOptions(retries=0)))
    assert (event.kind, event.fields["name"], event.change["options"]) == (
        "JobSubmitted",
        "j",
        {"retries": 0},
    )
    assert event.fields["options"] == {
        "idempotent": None,
        "retries": 0,
        "retry_delay_ms": None,
        "timeout_ms": None,
    }


def test_other_events() -> None:
    read = events.CallRead(session_id="s")
    ended = logged(call_ended=events.CallEnded(result=b"r", duration_us=5, reads=[read])).fields
    assert (ended["result"], ended["duration_us"], ended["reads"][0]["session_id"]) == (b"r", 5, "s")
    tools = events.ToolsRegistered(worker_id="w", tools={"b": b"", "a": b""})
    assert logged(tools_registered=tools).fields == {"worker_id": "w", "tools": ["a", "b"]}
    definition = events.PoolPut(name="p", definition_json='{"size": 1}')
    assert logged(pool_put=definition).fields["definition"] == {"size": 1}
    assert logged().fields == {}
