"""A client leaves a node that stops responding. Its first address is a relay, and its second the node."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import grpc
import pytest

from snakepit import errors
from snakepit._client._job_reader import JobReader
from snakepit._client._ops import log, tools
from snakepit._client._tool_stream_state import ToolStreamState
from snakepit._transport import _attempts, _channels, _status, _watchdog
from snakepit._transport._http2.failure import Failure
from tests.support import surfaces
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, Gate, wait_until
from tests.transport.relay import Relay

NOT_READY = Failure(
    grpc.StatusCode.UNAVAILABLE,
    "node 1 is not ready",
    ((_status.ERROR_KIND, "unavailable"), (_status.REASON, "not_ready"), (_status.DONE, "no")),
)
BROKEN = Failure(grpc.StatusCode.UNKNOWN, "the connection has ended")


def error_of(failure: Failure) -> errors.SnakepitError:
    error = _status.from_rpc_error(failure)
    error.__cause__ = failure
    return error


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with local_cluster(adapter="tests.transport.vanishing_tools", workers=1) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def relay(address: str) -> Iterator[Relay]:
    with contextlib.closing(Relay(address)) as relay:
        yield relay


@pytest.fixture(params=["sync", "async"])
def client(
    request: pytest.FixtureRequest, relay: Relay, address: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Any]:
    # Only the watchdog can end a wait in time.
    monkeypatch.setattr(_channels, "KEEPALIVE_MS", 3_600_000)
    monkeypatch.setattr(_attempts, "ATTEMPT_TIMEOUT_S", 3600)
    monkeypatch.setattr(_watchdog, "TICK_S", 0.02)
    monkeypatch.setattr(tools, "LOOKUP_TIMEOUT_S", WAIT_S)
    yield from surfaces.connect(request.param, [relay.address, address], timeout_s=WAIT_S)


def test_writes_watches_and_turns_move_to_another_node(client: Any, relay: Relay, gate: Gate) -> None:
    session = client.create_session(uuid4().hex)
    session.put("x", 1)
    watch, turn = session.watch("x"), client.stream("turn", session.id, gate=gate.path)
    assert (next(watch).value, next(turn)) == (1, "first")
    relay.is_mute = True
    gate.open()
    session.set("x", 2)
    assert (next(watch).value, list(turn)) == (2, ["second"])


def test_a_turn_without_a_key_is_found_again(client: Any, relay: Relay, gate: Gate) -> None:
    session = client.create_session(uuid4().hex)
    gate.open()
    for is_mute in (False, True):
        relay.is_mute = is_mute
        assert list(client.stream("turn", session.id, gate=gate.path)) == ["first", "second"]
    assert len(list(session.jobs())) == 2
    assert Path(f"{gate.path}.runs").read_text() == "xx"


def test_a_plain_stream_is_not_sent_again(client: Any, relay: Relay, gate: Gate) -> None:
    runs = Path(f"{gate.path}.runs")
    with ThreadPoolExecutor(1) as threads:
        items = threads.submit(list, client.stream("plain", gate=gate.path))
        wait_until(runs.exists)
        relay.close()
        gate.open()
        with pytest.raises(errors.SnakepitError) as raised:
            items.result()
    assert (raised.value.maybe_done, runs.read_text()) == (True, "x")


def test_only_a_tool_gives_up_when_its_one_node_is_not_ready() -> None:
    assert _attempts.Attempts(["a"], 0, WAIT_S, deduplicated=True).delay_after(NOT_READY) > 0
    with pytest.raises(errors.Unavailable, match="not ready"):
        _attempts.Attempts(["a"], 0, WAIT_S, deduplicated=True, is_bound=True).delay_after(NOT_READY)


def test_a_stream_waits_for_an_unready_node_until_its_timeout() -> None:
    now = [0.0]
    state = ToolStreamState(tools.stream("plain", {}, ""), 5, nodes=1, clock=lambda: now[0])
    error = error_of(NOT_READY)
    assert all(state.delay_after(error) > 0 for _ in range(3))
    now[0] = 5
    with pytest.raises(errors.Unavailable, match="not ready"):
        state.delay_after(error)


def test_a_job_waits_for_its_unready_node() -> None:
    attempts = _attempts.Attempts(["a"], 0, WAIT_S, deduplicated=False, is_bound=True, more_time_s=lambda: 1)
    assert attempts.delay_after(NOT_READY) > 0


def test_a_lost_turn_may_be_done_even_if_its_retry_is_rejected() -> None:
    reader = JobReader((), nodes=2)
    reader.delay_after(error_of(BROKEN))
    with pytest.raises(errors.Exhausted) as raised:
        reader.delay_after(errors.Exhausted("too many watches", maybe_done=False))
    assert raised.value.maybe_done


def test_a_log_follower_gives_up_only_without_a_running_node(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [0.0]
    monkeypatch.setattr(log, "time", SimpleNamespace(monotonic=lambda: now[0]))
    state = log.LogState(log.LogQuery("", (), {}, None, None, start=1, end=0, limit=0, follow=True))

    def fail(failure: Failure, *, times: int, after_s: float) -> None:
        for _ in range(times):
            state.stream_opened(0)
            now[0] += after_s
            state.delay_after(error_of(failure))

    fail(BROKEN, times=3, after_s=3600)
    fail(NOT_READY, times=100, after_s=1)
    with pytest.raises(errors.Unknown):
        fail(BROKEN, times=100, after_s=1)
