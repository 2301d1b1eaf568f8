"""The stream of a durable tool is a job, but delivers the same values as a direct stream."""

from __future__ import annotations

import dataclasses
import json
import sys
import urllib.request
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pytest

from snakepit import LocalCluster, testing
from tests.jobs import stream_value_tools as tools
from tests.support import surfaces
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module", params=[True, False], ids=["typed_results", "plain_results"])
def typed_results(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture(scope="module")
def node(typed_results: bool) -> Iterator[LocalCluster]:
    pool = {"adapter": tools.__name__, "python": sys.executable, "size": 1, "typed_results": typed_results}
    with local_cluster(workers=0) as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        client.put_pool("values", pool)
        wait_until(client.tools)
        yield cluster


@pytest.fixture(params=["sync", "async", "testing"])
def client(typed_results: bool, request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "testing":
        with testing.connect(tools, typed_results=typed_results) as client:
            yield client
    else:
        yield from surfaces.connect(
            request.param, request.getfixturevalue("node").endpoints, timeout_s=WAIT_S
        )


def exact(value: Any) -> Any:
    """A form of a value that is only equal for equal types, dtypes and cells."""
    if isinstance(value, np.ndarray):
        return value.dtype, value.shape, value.tobytes(), value.flags.writeable
    if isinstance(value, pd.DataFrame | pd.Series):
        return repr(value.dtypes), repr(value.axes), repr(value.to_dict())
    if isinstance(value, pl.DataFrame):
        return value.schema, value.rows()
    if dataclasses.is_dataclass(value):
        return type(value), exact(vars(value))
    if isinstance(value, dict):
        return type(value), [(key, exact(item)) for key, item in value.items()]
    return [exact(item) for item in value] if type(value) is list else (type(value), repr(value))


@pytest.mark.parametrize("name", tools.PAIRS)
def test_a_job_delivers_what_a_direct_stream_does(client: Any, name: str) -> None:
    for pair in (tools.PAIRS[name], (name, f"{name}_job")):
        direct, job = map(client.stream, pair)
        assert exact(list(job)) == exact(list(direct))
        assert exact(job.result) == exact(direct.result)
        assert not direct.job_id
        assert "warning" not in client.job(job.job_id).status().reason


def test_a_typed_stream_has_exact_tables(client: Any) -> None:
    stream = client.stream(tools.PAIRS["frames"][1])
    first, _ = stream
    for table in (first, stream.result):
        pd.testing.assert_frame_equal(table, tools.USERS, check_exact=True)


def http_events(node: LocalCluster, tool: str, key: str = "") -> list[tuple[str, Any]]:
    """The name and the data of each event of a stream."""
    url = f"{node.mcp_urls[0].removesuffix('/mcp')}/v1/stream/{tool}"
    headers = {"content-type": "application/json"} | ({"idempotency-key": key} if key else {})
    with urllib.request.urlopen(urllib.request.Request(url, b"{}", headers), timeout=WAIT_S) as response:
        blocks = [block for block in response.read().decode().split("\n\n") if "data: " in block]
    events = [dict(line.split(": ", 1) for line in block.splitlines()) for block in blocks]
    return [(event.get("event", "message"), json.loads(event["data"])) for event in events]


@pytest.mark.parametrize("name", ["frames", "nested_arrays", "batches", "nothing"])
def test_http_gets_the_events_of_a_job_only_with_a_key(node: LocalCluster, name: str) -> None:
    direct = http_events(node, name)
    assert http_events(node, f"{name}_job") == direct
    first, *items, last = http_events(node, f"{name}_job", key=name)
    assert (first[0], last[1]["state"]) == ("job", "succeeded")
    assert items == [event for event in direct if event[0] == "message"]


def test_a_failure_over_http_does_not_look_like_an_end(node: LocalCluster) -> None:
    assert [name for name, _ in http_events(node, "fails")] == ["message", "problem"]
