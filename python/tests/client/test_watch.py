"""Tests of watches with the sync and the asyncio client while nodes die: no gaps and no duplicates."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path
from typing import Any

import grpc
import pytest

import snakepit
from snakepit import errors
from snakepit._client._job_reader import JobReader
from snakepit._client._ops.log import LogQuery, LogState
from snakepit._client._ops.watches import WatchState
from snakepit._client._scope import Scope
from snakepit._proto import snakepit_bridge_pb2 as pb
from tests.support import surfaces
from tests.support.fake_bridge import FakeBridge, State
from tests.support.waiting import WAIT_S


class Cluster:
    """Fake nodes on sockets that share one state."""

    def __init__(self, folder: Path, nodes: int) -> None:
        self.state = State()
        self.bridges = [FakeBridge(self.state) for _ in range(nodes)]
        self.targets = [f"unix:{folder}/{n}" for n in range(nodes)]
        self.servers = []
        for bridge, target in zip(self.bridges, self.targets, strict=True):
            server = grpc.server(futures.ThreadPoolExecutor(8))
            server.add_generic_rpc_handlers((bridge.handlers(),))
            server.add_insecure_port(target)
            server.start()
            self.servers.append(server)

    def kill(self, n: int) -> None:
        self.servers[n].stop(None).wait()

    def watches(self) -> list[pb.WatchVariablesRequest]:
        requests = [pair for bridge in self.bridges for pair in bridge.requests]
        return [request for name, request in requests if name == "WatchVariables"]


@pytest.fixture
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("w"), 3)
    yield cluster
    for n in range(3):
        cluster.kill(n)


@pytest.fixture(params=["sync", "async"])
def client(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[Any]:
    yield from surfaces.connect(request.param, cluster.targets, timeout_s=WAIT_S)


@pytest.fixture
def session(client: Any) -> Any:
    return client.session("s1")


def read_updates(watch: Any, count: int) -> list[tuple[str, str, Any]]:
    return [(u.kind, u.name, u.value) for u in (next(watch) for _ in range(count))]


def test_initial_values_and_then_every_change(session: Any) -> None:
    session.register("a", 1)
    session.register("b", 2)
    with session.watch() as watch:
        assert read_updates(watch, 2) == [("initial_value", "a", 1), ("initial_value", "b", 2)]
        session.set("a", 3)
        session.register("c", 4)
        session.delete("b")
        assert read_updates(watch, 3) == [
            ("value_change", "a", 3),
            ("registered", "c", 4),
            ("deleted", "b", None),
        ]
        assert watch.position == 5
    assert list(watch) == []


def test_selected_variables_without_initial_values(session: Any) -> None:
    session.register("a", 1)
    session.register("b", 2)
    with session.watch("b", initial=False) as watch:
        session.set("a", 5)
        session.set("b", 6)
        update = next(watch)
        assert (update.name, update.value, update.version, update.position) == ("b", 6, 2, 4)
        assert (update.cause.principal, update.raft_index) == ("ada", 104)
    with session.watch(after=2) as watch:
        assert read_updates(watch, 2) == [("value_change", "a", 5), ("value_change", "b", 6)]


@pytest.mark.parametrize("code", ["UNAVAILABLE", "UNKNOWN", "INTERNAL", "CANCELLED"])
@pytest.mark.parametrize("after", [1, 2, 3, 4])
def test_watch_continues_on_another_node(cluster: Cluster, session: Any, code: str, after: int) -> None:
    session.register("a", 0)
    session.register("b", 0)
    # The first node ends the watch during the initial values, after them, or after the first changes.
    first = cluster.bridges[0]
    first.break_after, first.break_with = after, (grpc.StatusCode[code], "dying")
    with session.watch() as watch:
        for n in range(1, 4):
            session.set("a", n)
        assert [value for kind, _, value in read_updates(watch, 5) if kind == "value_change"] == [1, 2, 3]
        session.set("b", 9)
        assert read_updates(watch, 1) == [("value_change", "b", 9)]
    assert len({id(request) for request in cluster.watches()}) >= 2


def test_watch_without_updates_starts_again(cluster: Cluster, session: Any) -> None:
    session.register("a", 0)
    cluster.bridges[0].break_after = 0
    with session.watch() as watch:
        assert read_updates(watch, 1) == [("initial_value", "a", 0)]
        session.set("a", 1)
        assert read_updates(watch, 1) == [("value_change", "a", 1)]


def test_no_update_is_lost_if_a_node_dies(cluster: Cluster, session: Any) -> None:
    session.register("a", 0)
    values: list[int] = []
    with session.watch(initial=False) as watch:
        for n in range(1, 31):
            if n in (10, 20):
                cluster.kill(n // 10 - 1)
            session.set("a", n)
            if n % 3 == 0:
                values += [next(watch).value for _ in range(3)]
    assert values == list(range(1, 31))


def test_idle_watch_continues_from_its_start(cluster: Cluster, session: Any) -> None:
    session.register("a", 0)
    with session.watch("a", initial=False) as watch:
        # The fake ends the watch at its first update, which is lost with the node.
        cluster.bridges[0].break_after = 0
        session.set("a", 1)
        assert next(watch).value == 1
    assert any(request.after_index for request in cluster.watches())


def test_missing_initial_values_are_those_of_the_start(cluster: Cluster, session: Any) -> None:
    for name in "abc":
        session.register(name, 0)
    cluster.bridges[0].break_after = 1
    with session.watch() as watch:
        assert read_updates(watch, 1) == [("initial_value", "a", 0)]
        session.set("b", 1)
        session.set("b", 2)
        session.register("d", 0)
        assert read_updates(watch, 2) == [("initial_value", "b", 0), ("initial_value", "c", 0)]
        assert read_updates(watch, 3) == [
            ("value_change", "b", 1),
            ("value_change", "b", 2),
            ("registered", "d", 0),
        ]


def test_errors_that_end_a_watch(cluster: Cluster, session: Any, client: Any) -> None:
    session.register("a", 0)
    with session.watch(initial=False) as watch:
        session.delete_session()
        with pytest.raises(errors.SessionNotFoundError):
            next(watch)
    with pytest.raises(errors.SessionNotFoundError), client.session("s9").watch() as watch:
        next(watch)


def test_fell_behind_has_the_position(cluster: Cluster, session: Any) -> None:
    session.register("a", 0)
    first = cluster.bridges[0]
    first.break_after = 2
    trailers = {"error_kind": "fell_behind", "done": "no"}
    first.break_with = (grpc.StatusCode.ABORTED, "fell behind; go on after position 2", trailers)
    with session.watch() as watch:
        session.set("a", 1)
        session.set("a", 2)
        read_updates(watch, 2)
        with pytest.raises(errors.FellBehind) as caught:
            next(watch)
    assert caught.value.position == 2
    assert isinstance(caught.value, errors.Conflict)
    first.break_after = None
    with session.watch(after=caught.value.position) as watch:
        assert read_updates(watch, 1) == [("value_change", "a", 2)]


def test_cancelled_task_ends_its_watch(cluster: Cluster) -> None:
    async def run() -> None:
        async with snakepit.connect_async(cluster.targets) as client:
            session = client.session("s1")
            async with session.watch() as watch:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.1)
            await session.put("a", 1)

    asyncio.run(run())


def test_close_from_another_thread(cluster: Cluster) -> None:
    with snakepit.connect(cluster.targets) as client:
        watch = client.session("s1").watch()
        threading.Timer(0.1, watch.close).start()
        assert list(watch) == []


def test_closing_the_client_ends_its_watches(cluster: Cluster, client: Any, session: Any) -> None:
    session.register("a", 1)
    watch = session.watch()
    assert next(watch).value == 1
    client.close()
    with pytest.raises(errors.Invalid, match="closed"):
        next(watch)


def test_time_limit_without_a_node() -> None:
    now = [0.0]
    state = WatchState(Scope("s"), (), initial=True, after=None, budget_s=30, clock=lambda: now[0])
    error = errors.Unavailable("no node")
    error.__cause__ = _Status(grpc.StatusCode.UNAVAILABLE)
    assert state.delay_after(error) == 0
    for _ in range(20):
        assert 0 < state.delay_after(error) <= 0.5
        now[0] += 1.5
    with pytest.raises(errors.Unavailable):
        state.delay_after(error)
    # A stream that worked for a while resets the earlier failures.
    state.stream_opened(0)
    now[0] += 60
    assert state.delay_after(error) == 0


def test_a_watch_that_is_accepted_but_needs_the_archive_gives_up() -> None:
    now = [0.0]
    state = WatchState(Scope("s"), (), initial=True, after=7, budget_s=30, clock=lambda: now[0])
    error = errors.Unavailable("the events are only in the archive")
    error.reason = "archived"
    error.__cause__ = _Status(grpc.StatusCode.UNAVAILABLE)
    state.stream_opened(9)
    state.delay_after(error)
    state.stream_opened(9)
    now[0] += 30
    with pytest.raises(errors.Unavailable, match="archive"):
        state.delay_after(error)


@pytest.mark.parametrize("kind", ["watch", "log", "job"])
def test_a_nodes_answer_outranks_a_refused_connection(kind, monkeypatch) -> None:
    now = [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    state = {
        "watch": lambda: WatchState(Scope("s"), (), initial=True, after=7, budget_s=30, clock=time.monotonic),
        "log": lambda: LogState(LogQuery("", (), {}, None, None, 0, 0, 0, follow=False)),
        "job": lambda: JobReader((), 2),
    }[kind]()
    answer = errors.Unavailable("the archive is unreachable")
    refusal = errors.Unavailable("failed to connect to 127.0.0.1:7002: Connection refused")
    answer.__cause__ = refusal.__cause__ = _Status(grpc.StatusCode.UNAVAILABLE)
    for error in (refusal, answer, refusal):
        state.delay_after(error)
    now[0] += 30
    with pytest.raises(errors.Unavailable, match="archive"):
        state.delay_after(refusal)


class _Status(grpc.RpcError):
    def __init__(self, code: grpc.StatusCode) -> None:
        self._code = code

    def code(self) -> grpc.StatusCode:
        return self._code


def test_updates_are_not_repeated() -> None:
    state = WatchState(Scope("s"), (), initial=False, after=7)

    def update(position: int) -> Any:
        return state.accept(pb.VariableUpdate(position=position, update_type="value_change"))

    assert state.call().request.after_position == 7
    assert update(7) is None
    assert update(8).position == 8
    assert update(8) is None
    assert state.position == 8
    assert state.call().request.after_position == 8
