"""The example of a read model, in a real Postgres, through crashes, failovers, restores and a removal."""

from __future__ import annotations

import contextlib
import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from snakepit import connect
from tests.audit.commands import Cli
from tests.manual.examples import ROOT
from tests.mcp.clients import packages
from tests.support.clock import Clock
from tests.support.mcp_node import snakepit
from tests.support.postgres import Postgres
from tests.support.real_nodes import RealNode, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes


@pytest.fixture
def postgres() -> Iterator[Postgres]:
    with contextlib.closing(Postgres()) as server:
        yield server


@pytest.fixture
def nodes(tmp_path: Path, reserve_port: Callable[[], int]) -> Iterator[list[RealNode]]:
    nodes = [RealNode(tmp_path / str(number), number, reserve_port()) for number in (1, 2, 3)]
    try:
        for node in nodes:
            node.start()
        snakepit("cluster", "init", "--endpoints", ",".join(node.address for node in nodes))
        yield nodes
    finally:
        for node in nodes:
            node.kill()


def test_the_table_follows_the_log(
    nodes: list[RealNode],
    postgres: Postgres,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    program = ROOT / "python/examples/read_model.py"
    first, endpoints = nodes[0], ",".join(node.address for node in nodes)
    paths = [str(packages.pip("databases")), os.environ.get("PYTHONPATH", "")]
    variables = os.environ | {
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        "SNAKEPIT_ENDPOINTS": endpoints,
        "PGHOST": postgres.folder,
        "PGUSER": "postgres",
    }

    @contextlib.contextmanager
    def running() -> Iterator[Callable[[dict[str, str]], None]]:
        """Runs the program. Yields a function that waits until the view has exactly these orders."""

        def has(expected: dict[str, str]) -> bool:
            assert process.poll() is None
            rows = postgres.query("SELECT session, status FROM orders").splitlines()
            return sorted(rows) == sorted(f"{name}|{status}" for name, status in expected.items())

        with subprocess.Popen([sys.executable, program], env=variables) as process:
            try:
                yield lambda expected: wait_until(lambda: has(expected))
            finally:
                process.kill()

    def write(name: str, status: str) -> int:
        """Returns the position of the write, which the first node has applied."""
        with connect(first.address, timeout_s=WAIT_S) as client:
            client.session(name)["status"] = status
            assert client.session(name).get("status") == status
            *_, last = client.log(session=name, variable="status")
            return last.position

    def restore(position: int) -> None:
        for node in nodes:
            node.kill()
        old = shutil.move(first.data, tmp_path / f"before-{position}")
        snakepit("restore", str(old), "--at", str(position), "--config", str(first.settings))
        first.start()

    with connect(endpoints, timeout_s=WAIT_S) as client:
        for name in ("order-1", "order-2", "order-3", "order-4", "other"):
            client.create_session(name)["status"] = "new"
        client.session("order-2")["status"] = "ne\0w"
        client.session("order-1")["note"] = "not a status"
        client.session("order-3").delete_session()
        del client.session("order-4")["status"]
        with running() as shows:
            shows({"order-1": "new", "order-2": "new"})
            # One of them is the leader, and one serves the program.
            for number, node in enumerate(nodes):
                node.kill()
                client.session("order-1")["status"] = f"step {number}"
                shows({"order-1": f"step {number}", "order-2": "new"})
                node.start()
                wait_until(functools.partial(is_serving, node))

    # A restart doesn't wait for a long query, and so doesn't block the readers behind it.
    with postgres.transaction("SELECT count(*) FROM orders"), running() as shows:
        write("order-1", "during a query")
        shows({"order-1": "during a query", "order-2": "new"})

    kept = write("order-1", "paid")
    write("order-2", "undone")
    with running() as shows:
        shows({"order-1": "paid", "order-2": "undone"})
        assert postgres.query("SELECT count(*) FROM order_changes WHERE session = 'order-1'") == "6\n"
        restore(kept)
        shows({"order-1": "paid", "order-2": "new"})
        kept = write("order-1", "shipped")
        write("order-2", "undone again")
        shows({"order-1": "shipped", "order-2": "undone again"})

    # The program misses the second restore, and the new log grows beyond its cursor.
    restore(kept)
    for number in range(5):
        write("order-1", f"later {number}")
    with running() as shows:
        shows({"order-1": "later 4", "order-2": "new"})

        # The table loses the rows of a removed session too.
        removed = "SELECT count(*) FROM order_changes WHERE session = 'order-3'"
        assert postgres.query(removed) == "2\n"
        first.kill()
        old, clock = shutil.move(first.data, tmp_path / "before-removal"), Clock(tmp_path)
        clock.advance(3600)
        for name, value in clock.environment.items():
            monkeypatch.setenv(name, value)
        snakepit("restore", str(old), "--remove-session", "order-3", "--config", str(first.settings))
        first.start()
        write("order-1", "after a removal")
        shows({"order-1": "after a removal", "order-2": "new"})
        assert postgres.query(removed) == "0\n"


def is_serving(node: RealNode) -> bool:
    command = Cli(node.address).words("var", "get", "status", "--session", "order-1")
    return subprocess.run(command, check=False, timeout=WAIT_S).returncode == 0
