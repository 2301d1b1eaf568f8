"""Django, Flask and SQLAlchemy in a worker neither exhaust Postgres nor stay broken after it restarts."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.mcp.clients import packages
from tests.support.fake_node import FakeNode, Link
from tests.support.postgres import Postgres
from tests.support.waiting import WAIT_S, wait_until
from tests.worker.test_misbehaving import CROWD, JOB, MODES

ROUNDS = 20


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with contextlib.closing(Postgres()) as server:
        yield server


def start(node: FakeNode, postgres: Postgres, adapter: str, mode: str, **settings: str) -> Link:
    node.stderr = None
    link, _ = node.start(
        f"tests.frameworks.{adapter}",
        PYTHONPATH=f"{packages.pip('databases')}{os.pathsep}{Path(__file__).parents[2]}",
        DATABASE_FOLDER=postgres.folder,
        **MODES[mode],
        **settings,
    )
    return link


def failures(link: Link, tool: str, rounds: int = ROUNDS) -> list[str]:
    """Run jobs one at a time, and return their errors."""
    results = [link.result(*link.call_many([(tool, {})], fields=JOB)) for _ in range(rounds)]
    return [result.error.message for result in results if not result.success]


@pytest.mark.parametrize("mode", ["one slot", "thread", "asyncio"])
def test_django_closes_its_connections(node: FakeNode, postgres: Postgres, mode: str) -> None:
    link = start(node, postgres, "django_tools", mode)
    for tool in ("plain", "generator", "in_thread"):
        assert not failures(link, tool, rounds=3)
        wait_until(lambda: postgres.connections() == 0)
    # The async ORM has one connection, and a finished call doesn't close it under the cursors of others.
    assert {link.value(call) for call in link.call_many([("async_orm", {})] * 8)} == {1}
    assert postgres.connections() == 1


@pytest.mark.parametrize(
    "database",
    [{}, {"CONN_MAX_AGE": None}, {"OPTIONS": {"pool": True}}],
    ids=["default", "persistent", "pool"],
)
def test_django_survives_a_restart(node: FakeNode, postgres: Postgres, database: dict[str, object]) -> None:
    link = start(node, postgres, "django_tools", "thread", DATABASE_SETTINGS=json.dumps(database))
    tools = ("plain", "generator", "in_thread", "in_anyio_thread", "async_orm")
    assert not [error for tool in tools for error in failures(link, tool)]
    connections = postgres.connections()
    assert connections < ROUNDS
    postgres.restart()
    # Each stale connection fails at most one attempt.
    assert len([error for tool in tools for error in failures(link, tool)]) <= connections


def test_every_slot_can_block_in_an_anyio_thread(node: FakeNode, postgres: Postgres) -> None:
    link = start(node, postgres, "django_tools", "thread")
    calls = link.call_many([("meet_in_anyio_thread", {})] * CROWD)
    assert {link.value(call) for call in calls} == set(range(CROWD))


@pytest.mark.parametrize("mode", ["one slot", "thread", "asyncio"])
def test_flask_and_sqlalchemy_survive_a_restart(node: FakeNode, postgres: Postgres, mode: str) -> None:
    link = start(node, postgres, "flask_tools", mode)
    for tool in ("flask", "flask_async", "alchemy", "alchemy_async"):
        assert not failures(link, tool)
    wait_until(lambda: postgres.connections() <= 4)
    postgres.restart()
    # This engine doesn't ping, so it finds out through one failure.
    assert len(failures(link, "flask")) == 1
    for tool in ("flask_async", "alchemy", "alchemy_async"):
        assert not failures(link, tool)


def test_concurrent_flask_calls_have_their_own_transactions(node: FakeNode, postgres: Postgres) -> None:
    link = start(node, postgres, "flask_tools", "thread")
    assert len({link.value(call) for call in link.call_many([("transaction_id", {})] * 3)}) == 3
    assert not failures(link, "pushes_again")


@pytest.mark.parametrize("mode", ["one slot", "thread"])
def test_an_error_reaches_its_caller_and_no_later_call(node: FakeNode, postgres: Postgres, mode: str) -> None:
    link = start(node, postgres, "flask_tools", mode)
    assert link.error(link.call("frozen")).type == "Frozen"
    assert link.error(link.call("scoped", query="select 1/0")).type == "DataError"
    assert not failures(link, "scoped")
    connections = postgres.connections()
    postgres.restart()
    assert len(failures(link, "scoped")) <= connections


DJANGO_TEST = """
from django.db import connection
from django.test import TestCase
from snakepit import testing
from tests.frameworks.django_tools import Role

def count():
    return Role.objects.filter(rolname="ada").count()

class Test(TestCase):
    def test(self):
        connection.cursor().execute("create role ada")
        with testing.connect([count], project=".") as client:
            assert client.call("count").value == client.submit("count").result() == count() == 1
"""


def test_tools_share_the_transaction_of_a_django_test(postgres: Postgres, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[tool.snakepit]\nadapter = "test_roles"')
    (tmp_path / "test_roles.py").write_text(DJANGO_TEST)
    environment = os.environ | {
        "PYTHONPATH": f"{packages.pip('databases')}{os.pathsep}{Path(__file__).parents[2]}",
        "DATABASE_FOLDER": postgres.folder,
    }
    command = [sys.executable, "-m", "unittest", "test_roles.Test"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True, timeout=WAIT_S)
