"""Tests that the log names the code that ran, and that commands wait for workers. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import contextlib
import http.client
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import Client, LocalCluster, errors, tool
from tests.cluster.command_tools import Commands
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

_TOOLS = """
import os, time
from snakepit import Session, Transaction, tool
NODE = os.environ["SNAKEPIT_NODE_ID"]
time.sleep(float(os.environ.get("LOAD_S", 0)))
class Tools:
    def __init__(self):
        open(os.environ.get("MODEL", __file__)).close()
    @tool(version=NODE)
    def plain(self, session: Session):
        session["x"] = NODE
    @tool(version=NODE)
    def atomic(self, session: Transaction):
        session["x"] = NODE
    @tool(version=NODE)
    def parts(self, session: Session):
        session["x"] = NODE
        yield 1
    @tool(version=NODE)
    def crash(self, session: Session):
        session["x"] = NODE
        os._exit(1)
class Other(Tools): ...
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("code")
    (folder / "mine.py").write_text(_TOOLS)
    return folder


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    with local_cluster(2, workers=0) as cluster:
        yield cluster


@pytest.fixture
def cli(nodes: LocalCluster) -> Commands:
    return Commands(nodes.endpoints)


@pytest.fixture
def each(nodes: LocalCluster) -> Iterator[list[Client]]:
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(snakepit.connect(node, timeout_s=WAIT_S)) for node in nodes.endpoints]


@contextlib.contextmanager
def pool(cli: Commands, folder: Path, name: str, *options: str, code: int = 0) -> Iterator[str]:
    add = ("pool", "add", name, "--adapter", "mine.Tools", "--size", 1, "--python", sys.executable)
    try:
        yield cli.run(*add, "--set", f"cwd={folder}", *(options or ("--wait", "60s")), code=code)[1]
    finally:
        cli.run("pool", "rm", name)


def codes(each: list[Client], name: str) -> dict[str, str]:
    return {str(it.node_id): it.code for client in each for it in client.workers() if it.pool == name}


def end_of(client: Client, call_id: str) -> dict[str, Any]:
    def ends() -> list[dict[str, Any]]:
        events = client.log(events=["CallsRecorded", "CallEnded"], call_id=call_id)
        calls = [call for event in events for call in event.change.get("calls", [event.change])]
        return [call for call in calls if call["call_id"] == call_id]

    wait_until(ends)
    return ends()[0]


def probe(nodes: LocalCluster, query: str) -> int:
    host, port = nodes.endpoints[0].split(":")
    with contextlib.closing(http.client.HTTPConnection(host, int(port) + 200, timeout=WAIT_S)) as web:
        web.request("GET", f"/readyz{query}")
        return web.getresponse().status


def test_log_names_the_code_of_the_worker(cli: Commands, each: list[Client], folder: Path) -> None:
    client = each[0]
    with pool(cli, folder, "p"):
        old = codes(each, "p")
        assert old["1"] == old["2"]
        (folder / "mine.py").write_text(_TOOLS + "# new\n")
        [worker] = (worker for worker in each[1].workers() if worker.node_id == 2)
        cli.run("worker", "restart", worker.id, "--wait", "60s")
        code = codes(each, "p")
        assert code["1"] == old["1"] != code["2"]
        assert code["2"] in cli.run("worker", "ls")[0]
        doctor = subprocess.run(
            [cli.program, "doctor"], env=cli.environment, capture_output=True, check=False
        )
        assert b"different code" in doctor.stdout

        session = client.create_session("s")

        def check(journal: str) -> None:
            write = list(client.log(session=session, variable="x"))[-1]
            node = write.fields["value"]
            assert (write.cause.code, write.cause.tool_version) == (code[node], node)
            assert write.cause.worker.isprintable()
            if journal != "off":
                end = end_of(client, write.cause.call_id)
                assert (end["code"], end["tool_version"], end["node"]) == (code[node], node, node)
                assert end["worker"] == write.cause.worker

        for journal in ("off", "outcome", "full"):
            cli.run("pool", "set", "p", f"journal={journal}", "affinity=strict_queue", "--wait", "60s")
            # The session is bound to one worker, so one of the nodes forwards its calls.
            for caller in each:
                for name in ("plain", "atomic"):
                    caller.call(name, session.id)
                    check(journal)
                assert list(caller.stream("parts", session.id)) == [1]
                check(journal)
        blamed = cli.json("var", "blame", "x", "-s", "s")
        assert all(write["code"] == code[write["value"]] for write in blamed)
        assert {call["code"] for call in cli.json("calls")} <= set(code.values())
        used = blamed[0]["code"]
        assert {event.cause.code for event in client.log(code=used, variable="x")} == {used}
        assert not list(client.log(code="0" * 12))

        [bound] = client.log(events=["WorkerBound"])
        with pytest.raises(errors.SnakepitError):
            each[2 - bound.fields["node"]].call("crash", session.id)
        check("full")

        cli.run("pool", "set", "p", "affinity=", "--wait", "60s")
        code |= codes(each, "p")
        job = session.submit("atomic")
        job.result()
        check("full")
        [attempt] = cli.json("job", "show", job.id)["attempts"]
        assert attempt["code"] == code[str(attempt["node"])]

    for form in ("jsonl", "cloudevents", "parquet"):
        cli.run("log", "export", "--form", form, "--out", folder / form)
        cli.run("log", "verify", folder / form)
    for form in ("jsonl", "cloudevents"):
        assert f'"code":"{used}"' in (folder / form).read_text()
        subprocess.run([sys.executable, "-m", "snakepit.verify", folder / form], check=True)


def test_offer_cannot_claim_a_release(
    nodes: LocalCluster, each: list[Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    @tool
    def offered() -> None: ...

    with snakepit.serve([offered], nodes.endpoints[0], name="honest"):
        assert len(codes(each, "honest")["1"]) == 12
    monkeypatch.setenv("SNAKEPIT_RELEASE", "0123456789ab")
    with snakepit.serve([offered], nodes.endpoints[0], name="claims"):
        assert codes(each, "claims")["1"] not in {"", "0123456789ab"}


def test_waiting_succeeds_only_with_ready_workers(
    nodes: LocalCluster, cli: Commands, each: list[Client], folder: Path
) -> None:
    with pool(cli, folder, "q", "--env", "LOAD_S=1000", "--wait", "200ms", code=1) as message:
        assert "still starting" in message
        wait_until(lambda: all(any(it.pool == "q" and it.id for it in node.workers()) for node in each))
        queries = ("", "?pools", "?pools=q", "?pools=other")
        assert [probe(nodes, query) for query in queries] == [200, 503, 503, 503]
        cli.run("worker", "restart", "--pool", "q", "--wait", "200ms", code=1)
        changes = ("env.LOAD_S=", "env.SNAKEPIT_RELEASE=0123456789ab", "adapter=mine.Other")
        cli.run("pool", "set", "q", *changes, "--wait", "60s")
        assert [probe(nodes, query) for query in queries] == [200, 200, 200, 503]
        assert set(codes(each, "q").values()).isdisjoint({"", "0123456789ab"})

        with pool(cli, folder, "candidate", "--force", "--wait", "60s") as warning:
            assert "the pools candidate and q have different adapters" in warning
        (edited := folder / "edited").mkdir()
        (edited / "mine.py").write_text(f"{_TOOLS}# edited\n")
        with pool(cli, edited, "candidate", "--set", "adapter=mine.Other", "--wait", "60s") as warning:
            assert "the pools candidate and q have different code" in warning

        _, error = cli.run("pool", "set", "q", "env.MODEL=missing", "--wait", "60s", code=1)
        assert "FileNotFoundError" in error
        assert "MODEL" not in cli.json("pool", "show", "q")["definition"]["env"]
        cli.run("pool", "set", "q", "env.LOAD_S=1000", "--wait", "200ms", code=1)


def test_waiting_fails_while_a_member_does_not_answer(folder: Path) -> None:
    with local_cluster(3, workers=0) as cluster:
        cluster.kill(3)
        cli = Commands(cluster.endpoints[:2])
        add = ("pool", "add", "p", "--adapter", "mine.Tools", "--size", 0)
        assert "on node 3" in cli.run(*add, "--wait", "1500ms", code=1)[1]
        assert "still starting" in cli.run("pool", "set", "p", "journal=full", "--wait", "500ms", code=1)[1]
