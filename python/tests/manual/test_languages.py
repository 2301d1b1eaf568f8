"""Runs the HTTP page's callers in other languages, also while their node fails.

api/test_typescript.py checks the types of its TypeScript, and its streams.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from snakepit import LocalCluster
from tests.api.client import Api
from tests.api.test_typescript import PACKAGES, PAGE
from tests.manual.examples import ROOT, Block, examples_of, read
from tests.mcp.clients import packages
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, wait_until

# It replaces the payment provider, and hangs until the test ends if the session's id starts with `slow`.
PROVIDER = """
import os, time

def pay(session_id):
    with open(CHARGES, "a") as file:
        file.write(f"{session_id}\\n")
    while session_id.startswith("slow") and os.path.exists(CHARGES):
        time.sleep(0.1)

@tool(idempotent=True)
def ask_model(session: Session, amount: int) -> None:
    pay(session.id)
"""


class Callers:
    """Starts the page's programs. Each run has its own session, so its charges can be counted."""

    def __init__(self, cluster: LocalCluster, folder: Path, stack: contextlib.ExitStack) -> None:
        self.cluster = cluster
        self._urls = [Api.of(cluster, node).url for node in (1, 2, 3)]
        self._folder = folder
        self._stack = stack
        self._runs: dict[str, subprocess.Popen[str]] = {}

    def with_ports(self, text: str) -> str:
        text = re.sub(r"127.0.0.1:700(\d)\b", lambda node: self.cluster.endpoints[int(node[1]) - 1], text)
        return re.sub(r"http://127.0.0.1:730(\d)", lambda node: self._urls[int(node[1]) - 1], text)

    def start(self, session: str, interpreter: list[str], code: str) -> None:
        """The session's id is also the name of the program's file."""
        (self._folder / session).write_text(self.with_ports(code).replace("order-17", session))
        run = subprocess.Popen(
            [*interpreter, session],
            cwd=self._folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._runs[session] = self._stack.enter_context(run)
        self._stack.callback(run.kill)

    def charges(self, session: str) -> int:
        return (self._folder / "charges").read_text().split().count(session)

    def finish(self, session: str, *, succeeds: bool) -> str:
        output, _ = self._runs[session].communicate(timeout=WAIT_S)
        assert (self._runs[session].returncode == 0) == succeeds, output
        assert self.charges(session) == 1, output
        return output


@pytest.fixture
def callers(tmp_path: Path) -> Iterator[Callers]:
    if not (shutil.which("elixir") and shutil.which("grpcurl")):
        pytest.skip("Elixir or grpcurl is missing; `scripts/setup --callers` downloads them with micromamba")
    [tools] = read(PAGE, language="python")
    code = tools.text.replace('print("charging", amount)', "pay(session.id)")
    project, charges = tmp_path / "billing", tmp_path / "charges"
    project.mkdir()
    charges.touch()
    (project / "billing.py").write_text(f"{code}\nCHARGES = {str(charges)!r}\n{PROVIDER}")
    (project / "pyproject.toml").write_text('[project]\nname="billing"\n[tool.snakepit]\nadapter="billing"')
    with (
        local_cluster(3, project=project, workers=1, quick_elections=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(charges.unlink)
        yield Callers(cluster, tmp_path, stack)


def check_grpcurl(callers: Callers, commands: Block) -> None:
    callers.start("order-18", ["bash", "-e"], commands.text)
    output = callers.finish("order-18", succeeds=True)
    assert len(re.findall(r'value: *"40"', output)) == 2, output
    assert output.count("recorded: true") == 1


@examples_of(PAGE, "Elixir")
@examples_of(PAGE, "gRPC with grpcurl", name="grpcurl")
def test_callers_neither_charge_twice_nor_hang(callers, examples, grpcurl, tmp_path):
    check_grpcurl(callers, *grpcurl)
    [elixir], typescript = examples, read(PAGE, language="ts")[0]
    (tmp_path / "node_modules").symlink_to(packages.npm(*PACKAGES) / "node_modules")
    helper = (ROOT / "python/examples/cluster.mts").read_text()
    (tmp_path / "cluster.mts").write_text(callers.with_ports(helper))
    node = [str(packages.node())]
    cluster = callers.cluster

    def start(name: str, tool: str = "charge") -> list[str]:
        script = typescript.text.replace("cluster.mjs", "cluster.mts")
        callers.start(f"{name}.exs", ["elixir"], elixir.text.replace("charge", tool))
        callers.start(f"{name}.mts", node, script.replace("charge", tool))
        return [f"{name}.exs", f"{name}.mts"]

    def begin_charging(name: str) -> list[str]:
        sessions = start(name)
        wait_until(lambda: all(map(callers.charges, sessions)))
        return sessions

    def expect_unknown_outcome(sessions: list[str]) -> None:
        for session in sessions:
            output = callers.finish(session, succeeds=False)
            assert re.search(r"kind\W+(lost|deadline)", output), output

    def expect_success(sessions: list[str]) -> None:
        for session in sessions:
            assert callers.finish(session, succeeds=True).split()[-1] == "40"

    expect_unknown_outcome(start("slow-timeout"))
    expect_unknown_outcome(start("slow-idempotent", "ask_model"))

    # The programs try node 1 first. It fails during one call of each, and before another.
    pid = cluster.pids[0]
    interrupted = begin_charging("slow-frozen")
    os.kill(pid, signal.SIGSTOP)
    try:
        expect_success(start("frozen"))
        expect_unknown_outcome(interrupted)
    finally:
        os.kill(pid, signal.SIGCONT)
    snakepit("cluster", "status", "--wait", "2m", "--endpoints", cluster.endpoints[0])

    interrupted = begin_charging("slow-killed")
    cluster.kill(1)
    expect_success(start("killed"))
    expect_unknown_outcome(interrupted)
