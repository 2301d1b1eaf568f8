"""Django, Flask and SQLAlchemy in a worker neither exhaust Postgres nor stay broken after it restarts.

The same functions run as tools and as the steps of a workflow.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from snakepit import Client
from tests.jobs.nodes import FORGIVING
from tests.mcp.clients import packages
from tests.support.fake_node import FakeNode, Link
from tests.support.postgres import Postgres
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until
from tests.worker.test_misbehaving import CROWD, JOB, MODES

ROUNDS = 20
ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with contextlib.closing(Postgres()) as server:
        yield server


class Tools:
    """Runs functions as jobs. An outcome is a number, or the type of an exception."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def in_turn(self, name: str, calls: list[dict[str, Any]]) -> list[int | str]:
        return [self._outcome(*self._link.call_many([(name, it)], fields=JOB)) for it in calls]

    def at_once(self, name: str, count: int) -> set[int | str]:
        return set(map(self._outcome, self._link.call_many([(name, {})] * count)))

    def _outcome(self, call: int) -> int | str:
        result = self._link.result(call)
        return int(result.value.value) if result.success else result.error.type


class Steps:
    """Runs them as steps. Calls in turn share one attempt, so only the scope of a step can clean up."""

    def __init__(self, client: Client, place: str) -> None:
        self.client = client
        self._submit = functools.partial(client.submit, "run_steps", place=place)

    def in_turn(self, name: str, calls: list[dict[str, Any]]) -> list[int | str]:
        return self._submit(name=name, calls=calls).result(timeout_s=WAIT_S)

    def at_once(self, name: str, count: int) -> set[int | str]:
        jobs = [self._submit(name=name, calls=[{}]) for _ in range(count)]
        return {job.result(timeout_s=WAIT_S)[0] for job in jobs}


Start = Callable[..., Tools | Steps]


@pytest.fixture(params=["tool", "step"])
def start(request: pytest.FixtureRequest, node: FakeNode, postgres: Postgres) -> Iterator[Start]:
    def start_worker(module: str, mode: str, **env: str) -> Tools | Steps:
        env["PYTHONPATH"] = f"{packages.pip('databases')}{os.pathsep}{ROOT}"
        env["DATABASE_FOLDER"] = postgres.folder
        env["DATABASE_TOOLS"] = f"tests.frameworks.{module}"
        if request.param == "tool":
            node.stderr = None
            return Tools(node.start(env["DATABASE_TOOLS"], **MODES[mode], **env)[0])
        client = stack.enter_context(stack.enter_context(local_cluster()).connect(timeout_s=WAIT_S))
        pool = {"adapter": "tests.frameworks.database_steps", "python": sys.executable, "size": 1, "env": env}
        slots = {} if mode == "one slot" else {"concurrency": mode, "slots": CROWD, "slots_for_calls": 0}
        client.put_pool("main", pool | slots | FORGIVING)
        return Steps(client, request.param)

    with contextlib.ExitStack() as stack:
        yield start_worker


def failures(worker: Tools | Steps, name: str, rounds: int = ROUNDS) -> list[str]:
    """Run a function repeatedly, and return its errors. A workflow's step can't be a generator."""
    if name == "generator" and isinstance(worker, Steps):
        return []
    return [outcome for outcome in worker.in_turn(name, [{}] * rounds) if isinstance(outcome, str)]


@pytest.mark.parametrize("mode", ["one slot", "thread", "asyncio"])
def test_django_closes_its_connections(start: Start, postgres: Postgres, mode: str) -> None:
    worker = start("django_tools", mode)
    for tool in ("plain", "generator", "in_thread"):
        assert not failures(worker, tool, rounds=3)
        wait_until(lambda: postgres.connections() == 0)
    # The async ORM has one connection, and a finished call doesn't close it under the cursors of others.
    assert worker.at_once("async_orm", 8) == {1}
    assert postgres.connections() == 1


@pytest.mark.parametrize(
    "database",
    [{}, {"CONN_MAX_AGE": None}, {"OPTIONS": {"pool": True}}],
    ids=["default", "persistent", "pool"],
)
def test_django_survives_a_restart(start: Start, postgres: Postgres, database: dict[str, object]) -> None:
    worker = start("django_tools", "thread", DATABASE_SETTINGS=json.dumps(database))
    tools = ("plain", "generator", "in_thread", "in_anyio_thread", "async_orm")
    assert not [error for tool in tools for error in failures(worker, tool)]
    connections = postgres.connections()
    assert connections < ROUNDS
    postgres.restart()
    # Each stale connection fails at most one attempt.
    assert len([error for tool in tools for error in failures(worker, tool)]) <= connections


def test_every_slot_can_block_in_an_anyio_thread(start: Start) -> None:
    assert start("django_tools", "thread").at_once("meet_in_anyio_thread", CROWD) == set(range(CROWD))


@pytest.mark.parametrize("mode", ["one slot", "thread", "asyncio"])
def test_flask_and_sqlalchemy_survive_a_restart(start: Start, postgres: Postgres, mode: str) -> None:
    worker = start("flask_tools", mode)
    for tool in ("flask", "flask_async", "alchemy", "alchemy_async"):
        assert not failures(worker, tool)
    wait_until(lambda: postgres.connections() <= 4)
    postgres.restart()
    # This engine doesn't ping, so it finds out through one failure.
    assert len(failures(worker, "flask")) == 1
    for tool in ("flask_async", "alchemy", "alchemy_async"):
        assert not failures(worker, tool)


def test_concurrent_flask_calls_have_their_own_transactions(start: Start) -> None:
    worker = start("flask_tools", "thread")
    assert len(worker.at_once("transaction_id", 3)) == 3
    assert not failures(worker, "pushes_again")


@pytest.mark.parametrize("mode", ["one slot", "thread"])
@pytest.mark.parametrize("start", ["tool", "step", "timeout", "to_thread"], indirect=True)
def test_an_error_reaches_its_caller_and_no_later_call(start: Start, postgres: Postgres, mode: str) -> None:
    worker = start("flask_tools", mode)
    assert failures(worker, "frozen", rounds=1) == ["Frozen"]
    assert worker.in_turn("scoped", [{"query": "select 1/0"}, {}]) == ["DataError", 1]
    for first, with_flask in ((1, False), (3, True)):
        orders = [{"number": number, "with_flask": with_flask} for number in (first, first, first + 1)]
        assert worker.in_turn("order", orders) == [first, "IntegrityError", first + 1]
    assert not failures(worker, "scoped")
    connections = postgres.connections()
    assert connections < ROUNDS
    postgres.restart()
    assert len(failures(worker, "scoped")) <= connections


@pytest.mark.parametrize("start", ["timeout", "to_thread"], indirect=True)
def test_django_closes_the_connections_of_a_steps_own_thread(start: Start, postgres: Postgres) -> None:
    assert not failures(start("django_tools", "thread"), "plain", rounds=3)
    wait_until(lambda: postgres.connections() == 0)


DJANGO_TEST = """
from django.db import connection
from django.test import TestCase
from snakepit import step, testing, workflow
from tests.frameworks.django_tools import Role

def count():
    return Role.objects.filter(rolname="ada").count()

@workflow
def with_timeout():
    return step(count, timeout_s=60)()

class Test(TestCase):
    def test(self):
        connection.cursor().execute("create role ada")
        with testing.connect([count, with_timeout], project=".") as client:
            assert client.call("count").value == client.submit("count").result() == count() == 1
            assert client.submit("with_timeout").result() == count() == 1
"""


def test_tools_share_the_transaction_of_a_django_test(postgres: Postgres, tmp_path: Path) -> None:
    (tmp_path / "pyproject.toml").write_text('[tool.snakepit]\nadapter = "test_roles"')
    (tmp_path / "test_roles.py").write_text(DJANGO_TEST)
    environment = os.environ | {
        "PYTHONPATH": f"{packages.pip('databases')}{os.pathsep}{ROOT}",
        "DATABASE_FOLDER": postgres.folder,
    }
    command = [sys.executable, "-m", "unittest", "test_roles.Test"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True, timeout=WAIT_S)


@pytest.mark.parametrize("start", ["step"], indirect=True)
def test_a_step_sees_the_flask_globals_of_its_workflow(start: Start) -> None:
    assert start("flask_tools", "thread").client.submit("share_g").result(WAIT_S) == ["ann", "ann"]


def test_a_step_that_leaves_uncommitted_changes_causes_a_warning(postgres: Postgres) -> None:
    adapter = "tests.frameworks.uncommitted_tools"
    warning = "uncommitted database changes after step save"
    env = {"PYTHONPATH": f"{packages.pip('databases')}{os.pathsep}{ROOT}", "DATABASE_FOLDER": postgres.folder}
    in_memory = [sys.executable, "-m", adapter, "adds"]
    assert warning in subprocess.check_output(in_memory, env=os.environ | env, text=True, timeout=WAIT_S)

    with local_cluster() as cluster, cluster.connect(timeout_s=WAIT_S) as client:
        pool = {"adapter": adapter, "python": sys.executable, "size": 1, "env": env}
        client.put_pool("main", pool | {"concurrency": "thread", "slots": 4} | FORGIVING)
        uncommitted = ("adds", "flushes", "changes", "executes", "django", "carries_over")
        for name in ("commits", "reads", "rolls_back", "no_rows", "fails", "teardown", *uncommitted):
            job = client.submit("run", name=name)
            job.result(timeout_s=WAIT_S)
            assert (warning in job.status().reason) == (name in uncommitted), name
