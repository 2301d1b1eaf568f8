"""Tests of watches and writes while real nodes die."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

import snakepit
from snakepit import LocalCluster, errors
from tests.support import surfaces


@pytest.fixture(params=["sync", "async"])
def client(request: pytest.FixtureRequest, three_nodes: LocalCluster) -> Iterator[Any]:
    yield from surfaces.connect(request.param, three_nodes.endpoints, principal="ada")


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(f"w-{uuid.uuid4()}", ttl_s=600)


def test_initial_values_and_changes(session: Any) -> None:
    session.register("a", 1)
    session.register("b", 2)
    with session.watch() as watch:
        first = [next(watch), next(watch)]
        assert {(u.kind, u.name, u.value) for u in first} == {
            ("initial_value", "a", 1),
            ("initial_value", "b", 2),
        }
        session.set("a", 3)
        session.register("c", 4)
        session.delete("b")
        updates = [next(watch) for _ in range(3)]
        assert [(u.kind, u.name) for u in updates] == [
            ("value_change", "a"),
            ("registered", "c"),
            ("deleted", "b"),
        ]
        assert updates[0].value == 3
        assert updates[0].cause.principal == "ada"
        assert [u.position for u in updates] == sorted(u.position for u in updates)
    with session.watch(after=updates[0].position) as watch:
        assert [next(watch).kind for _ in range(2)] == ["registered", "deleted"]


def test_watch_ends_with_its_session(session: Any) -> None:
    session.register("a", 1)
    with session.watch("a", initial=False) as watch:
        session.delete_session()
        with pytest.raises(errors.SessionNotFoundError):
            next(watch)


def test_watch_has_no_gaps_or_duplicates_while_nodes_die(three_nodes: LocalCluster, session: Any) -> None:
    """Kill and restart each node, including the leader, while one client writes and another watches."""
    count = 300
    session.register("n", 0)
    session.register("m", 0)

    def write() -> None:
        with snakepit.connect(three_nodes.endpoints, timeout_s=60) as writer_client:
            writer_session = writer_client.session(session.id)
            for n in range(1, count + 1):
                writer_session.update({"n": n, "m": n})

    writer = threading.Thread(target=write, daemon=True)
    values: dict[str, list[int]] = {"n": [], "m": []}
    positions: list[int] = []
    with session.watch() as watch:
        writer.start()
        kill = iter(range(1, 4))
        for update in watch:
            values[update.name].append(update.value)
            if update.kind != "initial_value":
                positions.append(update.position)
            if update.name == "n" and update.value in (50, 130, 210):
                node = next(kill)
                three_nodes.kill(node)
                three_nodes.start(node)
            if len(values["n"]) + len(values["m"]) == 2 * count + 2:
                break
    writer.join(60)
    assert values == {"n": list(range(count + 1)), "m": list(range(count + 1))}
    assert positions == sorted(set(positions))


def test_write_takes_effect_once_if_the_leader_dies(three_nodes: LocalCluster, session: Any) -> None:
    session.register("n", 0)
    leader = three_nodes.leader()
    for n in range(40):
        if n == 20:
            three_nodes.kill(leader)
        assert session.change("n", lambda value: value + 1) == n + 1
    three_nodes.start(leader)
    assert [version.value for version in session.history("n")] == list(range(40, -1, -1))
