"""Tests of idempotency keys, resumed streams, pools and workers with real nodes. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import json
import sys
import time
import uuid
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

import snakepit
from snakepit import CallOptions, LocalCluster, errors
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _arrays, _encoding, _tool_values
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate, wait_until

pytestmark = needs_nodes
ADAPTER = "tests.cluster.journal_tools"
DEFAULT = CallOptions(pool="default")
FULL = CallOptions(pool="full")


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    with local_cluster(3, adapter=ADAPTER, workers=1, quick_elections=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(nodes: LocalCluster) -> Iterator[snakepit.Client]:
    with snakepit.connect(nodes.endpoints, timeout_s=120) as client:
        assert client.put_pool("full", definition(journal="full")) == 1
        yield client


@pytest.fixture
def single(cluster: LocalCluster) -> Iterator[snakepit.Client]:
    """A client of a single node, for tests that start workers of their own."""
    with cluster.connect(timeout_s=120) as client:
        yield client


@pytest.fixture
def session(client: snakepit.Client) -> snakepit.Session:
    return client.create_session(f"s-{uuid.uuid4().hex}")


def definition(**settings: Any) -> dict[str, Any]:
    return {"adapter": ADAPTER, "python": sys.executable, "size": 1, **settings}


def ready(client: snakepit.Client, pool: str, count: int = 3) -> None:
    def is_ready() -> bool:
        return sum(w.pool == pool and w.state in ("ready", "busy") for w in client.workers()) >= count

    wait_until(is_ready, 180)


def test_result_names_its_worker(client: snakepit.Client) -> None:
    ready(client, "default")
    result = client.call(
        "stamp", options=CallOptions(pool="default", correlation_id="c1", metadata={"x": "y"})
    )
    assert (result.pool, result.stdout, result.stderr) == ("default", "out\n", "err\n")
    assert (result.recorded, result.attempts) == (False, 1)
    assert result.node_id in (1, 2, 3)
    assert result.worker_id in {worker.id for worker in client.workers()}


def test_repeated_key_returns_the_first_answer(client: snakepit.Client, session: snakepit.Session) -> None:
    ready(client, "full")
    first_key = CallOptions(pool="full", idempotency_key="k1")
    first = client.call("stamp", session, options=first_key)
    repeated = client.call("stamp", session, options=first_key)
    different = client.call("stamp", session, options=replace(first_key, idempotency_key="k2"))
    assert (first.recorded, repeated.recorded, different.recorded) == (False, True, False)
    assert first.value == repeated.value != different.value


def test_chunk_numbers(client: snakepit.Client, session: snakepit.Session) -> None:
    ready(client, "full")
    stream = client.stream("slow_count", session, options=FULL, to=5)
    chunks = list(stream.chunks())
    assert [(chunk.value, chunk.number) for chunk in chunks] == [(n, n) for n in range(5)]
    assert {chunk.call_id for chunk in chunks} == {stream.call_id} != {""}
    assert stream.number == 4


@pytest.mark.parametrize("tool", ["slow_count", "count_once"])
def test_stream_continues_on_another_node(
    nodes: LocalCluster, client: snakepit.Client, session: snakepit.Session, gate: Gate, tool: str
) -> None:
    ready(client, "full")
    with snakepit.connect(nodes.endpoints, timeout_s=180) as own_client:
        stream = own_client.stream(tool, session.id, options=FULL, to=100, gate=gate.path)
        values = [next(stream) for _ in range(10)]
        nodes.kill(1)
        # A worker can outlive its node for a moment, but nobody receives its chunks.
        gate.open()
        try:
            if tool == "slow_count":
                values += list(stream)
                assert values == list(range(100))
            else:
                # The worker died with its node, and the tool must not run twice.
                with pytest.raises(errors.Unknown, match="was lost before chunk") as caught:
                    values += list(stream)
                assert values == list(range(len(values)))
                assert caught.value.maybe_done
        finally:
            nodes.start(1)


def test_stream_without_journal_fails(nodes: LocalCluster, client: snakepit.Client, gate: Gate) -> None:
    ready(client, "default")
    with snakepit.connect(nodes.endpoints[2:] + nodes.endpoints[:2], timeout_s=60) as own_client:
        stream = own_client.stream("slow_count", options=DEFAULT, to=100, gate=gate.path)
        assert next(stream) == 0
        nodes.kill(3)
        try:
            with pytest.raises(errors.Unavailable):
                list(stream)
            assert list(stream) == []
        finally:
            nodes.start(3)


def test_pools_and_workers(single: snakepit.Client) -> None:
    assert single.put_pool("more", definition(), create_only=True) == 1
    with pytest.raises(errors.AlreadyExists):
        single.put_pool("more", definition(), create_only=True)
    with pytest.raises(errors.Conflict):
        single.put_pool("more", definition(size=2), expected_version=7)
    assert single.put_pool("more", definition(size=2), expected_version=1) == 2
    with pytest.raises(errors.Invalid, match="colour"):
        single.put_pool("more", definition(colour="red"))
    pool = next(pool for pool in single.pools() if pool.name == "more")
    assert (pool.origin, pool.version, pool.definition["size"]) == ("cluster", 2, 2)
    ready(single, "more", 2)
    old_ids = {worker.id for worker in single.workers() if worker.pool == "more"}
    assert set(single.control_workers("restart", pool="more")) == old_ids
    wait_until(lambda: not old_ids & {worker.id for worker in single.workers()})
    with pytest.raises(errors.Invalid, match="no worker nobody"):
        single.control_workers("kill", worker_id="nobody")
    assert single.remove_pool("more")
    assert not single.remove_pool("more")


def _crash_until_refused(client: snakepit.Client) -> None:
    for _ in range(20):
        with pytest.raises(errors.Unknown):
            client.call("crash", options=CallOptions(pool="brittle"))


def test_open_circuit(single: snakepit.Client) -> None:
    single.put_pool("brittle", definition(breaker_failures=1, breaker_reset_ms=600_000))
    ready(single, "brittle", 1)
    start = time.monotonic()
    with pytest.raises(errors.CircuitOpen) as caught:
        _crash_until_refused(single)
    assert 0 < caught.value.retry_after_s <= 600
    assert not caught.value.maybe_done
    # An open circuit refuses calls until its time is over.
    assert time.monotonic() - start < 100
    single.remove_pool("brittle")


def test_session_with_a_lost_worker(single: snakepit.Client) -> None:
    session = single.create_session(f"s-{uuid.uuid4().hex}")
    single.put_pool("bound", definition(size=2, affinity="strict_fail_fast"))
    ready(single, "bound", 2)
    bound = CallOptions(pool="bound")
    first = single.call("stamp", session, options=bound)
    assert single.control_workers("kill", worker_id=first.worker_id) == [first.worker_id]
    wait_until(lambda: first.worker_id not in {worker.id for worker in single.workers()})
    with pytest.raises(errors.WorkerLost) as caught:
        single.call("stamp", session, options=bound)
    assert not caught.value.maybe_done
    ready(single, "bound", 2)
    assert single.call("stamp", session, options=bound).worker_id != first.worker_id
    single.remove_pool("bound")


@pytest.mark.parametrize("dtype", sorted(_arrays.DTYPES))
def test_arrays_are_preserved_exactly(nodes: LocalCluster, client: snakepit.Client, dtype: str) -> None:
    ready(client, "default")
    random = np.random.default_rng(11)
    count = 512
    content = bytes(random.integers(0, 2 if dtype == "bool" else 256, count * np.dtype(dtype).itemsize, "u1"))
    # The random bits of floats include NaNs with payloads, of both signs, and subnormal numbers.
    value = np.frombuffer(content, dtype).reshape(2, -1)
    if value.dtype.kind == "f":
        quiet = np.frombuffer(b"\xff" * value.dtype.itemsize * 2, dtype).reshape(2, 1)
        value = np.concatenate([value, quiet], axis=1)
        assert np.isnan(value).any()
    for endpoint in nodes.endpoints:
        with snakepit.connect(endpoint, timeout_s=60) as node_client:
            returned = node_client.call("give_back", options=DEFAULT, value=value).value
        assert (returned.dtype.name, returned.shape) == (dtype, value.shape)
        assert returned.tobytes() == value.tobytes()


def test_callers_without_raw_arrays_get_lists(nodes: LocalCluster, client: snakepit.Client) -> None:
    ready(client, "full")
    value = np.array([[0.1, np.nan]], dtype=np.float32)
    key = f"k-{uuid.uuid4().hex}"
    first = client.call("give_back", options=CallOptions(pool="full", idempotency_key=key), value=value)
    assert first.value.tobytes() == value.tobytes()
    request = pb.ExecuteToolRequest(tool_name="give_back", metadata={"pool": "full", "idempotency_key": key})
    encoded, payload = _tool_values.encode(value)
    request.parameters["value"].CopyFrom(encoded)
    request.binary_parameters["value"] = payload or b""
    # Recorded answers, too.
    for node in range(3):
        response = bridge_stub(nodes.endpoints[node]).ExecuteTool(request, timeout=WAIT_S)
        assert response.recorded
        assert (response.result.type_url, response.binary_result) == (
            "type.googleapis.com/snakepit.list",
            b"",
        )
        assert json.loads(response.result.value) == [[float(np.float32(0.1)), {"__snakepit_float__": "NaN"}]]
    relayed = pb.ExecuteElixirToolRequest(tool_name="give_back", metadata={"pool": "full"})
    relayed.parameters["value"].CopyFrom(_encoding.encode([1, 2])[0])
    assert json.loads(
        bridge_stub(nodes.endpoints[0]).ExecuteElixirTool(relayed, timeout=WAIT_S).result.value
    ) == [1, 2]


def test_list_parameter_gets_a_list(client: snakepit.Client) -> None:
    ready(client, "default")
    kinds = client.call("kinds_of", options=DEFAULT, free=np.zeros(2), listed=np.zeros(2)).value
    assert kinds == ["ndarray", "list"]
