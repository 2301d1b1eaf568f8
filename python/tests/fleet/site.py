"""Three nodes with tokens and TLS, and the processes that serve their fleets."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import snakepit
from snakepit import LocalCluster
from tests.support import mcp_node
from tests.support.real_nodes import local_cluster
from tests.support.waiting import WAIT_S, still_running, wait_until

TOOLS = Path(__file__).with_name("tools.py").read_text()
# The same with a new parameter, and with a new step in a workflow.
NEW_TOOLS = re.sub(r"(?m)^( *)\S.*  # NEW: (.*)", r"\1\2", TOOLS)
COMMAND = str(Path(sys.executable).with_name("snakepit-worker"))
SERVE = """
import os, sys, snakepit
snakepit.serve("tools", os.environ["SNAKEPIT_ENDPOINTS"], name="shop", slots={slots}).serve_forever(60)
"""


class Effect(NamedTuple):
    time: float
    pid: int
    event: str
    name: str


class Worker:
    def __init__(self, command: Sequence[str], log: Path, **options: Any) -> None:
        self._log = log
        with log.open("w") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=output, **options)
        self.pid = self.process.pid

    @property
    def log(self) -> str:
        return self._log.read_text()

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def exit_code(self) -> int:
        return self.process.wait(WAIT_S)

    def stop(self) -> None:
        self.signal(signal.SIGTERM)
        assert self.exit_code() == 0, self.log


Start = Callable[[Path, str], Worker]


class Site:
    def __init__(self, cluster: LocalCluster, folder: Path, stack: contextlib.ExitStack) -> None:
        self.cluster, self.folder, self.stack = cluster, folder, stack
        self.workers: list[Worker] = []
        self._numbers = itertools.count()
        self._strings: dict[str, str] = {}
        self.ledger = folder / "ledger"
        self.add_user("ann")
        self.add_user("staff-eve")
        self.add_user("shop", "--role", "worker")
        self.client = self.connect("ann")

    def command(self, *arguments: str) -> str:
        """Run the command line as an administrator."""
        endpoints = ",".join(self.cluster.endpoints)
        access = ("--endpoints", endpoints, "--node-key", str(self.folder / "node.key"))
        return mcp_node.snakepit(*arguments, *access, "--timeout", f"{WAIT_S:.0f}s")

    def ask(self, *arguments: str) -> Any:
        return json.loads(self.command(*arguments, "-o", "json"))

    def add_user(self, name: str, *options: str) -> None:
        self._strings[name] = self.command("user", "add", name, *options).strip()

    def string(self, user: str, addresses: Sequence[str] = ()) -> str:
        return re.sub("@[^/]*", "@" + ",".join(addresses or self.cluster.endpoints), self._strings[user])

    def on_node(self, node: int, user: str = "shop") -> str:
        return self.string(user, [self.cluster.endpoints[node - 1]])

    def connect(self, user: str, node: int = 0, **options: Any) -> snakepit.Client:
        string = self.on_node(node, user) if node else self.string(user)
        return self.stack.enter_context(snakepit.connect(string, timeout_s=WAIT_S, **options))

    def new_session(self, node: int = 0) -> snakepit.Session:
        client = self.connect("ann", node) if node else self.client
        return client.create_session(f"session-{next(self._numbers)}")

    def add_fleet(self, *settings: str, name: str = "shop") -> None:
        assignments = (word for it in ("served_by=shop", *settings) for word in ("--set", it))
        self.command("pool", "add", name, *assignments)

    def project(self, source: str = TOOLS, settings: str = "slots = 4", name: str = "shop") -> Path:
        folder = self.folder / f"project-{next(self._numbers)}"
        folder.mkdir()
        (folder / "tools.py").write_text(source)
        manifest = f'[project]\nname = "{name}"\n[tool.snakepit]\nadapter = "tools"\n{settings}\n'
        (folder / "pyproject.toml").write_text(manifest)
        return folder

    def launch(self, command: Sequence[str], string: str = "", cwd: Path | None = None) -> Worker:
        own = {"SNAKEPIT_ENDPOINTS": string or self.string("shop"), "LEDGER": str(self.ledger)}
        environment = os.environ | own | {"SHOP_KEY": "k3y0123456789abcdef"}
        environment.pop("PYTHONHASHSEED", None)
        log = self.folder / f"worker-{next(self._numbers)}.log"
        self.workers.append(worker := Worker(command, log, env=environment, cwd=cwd))
        return worker

    def start(self, project: Path, string: str = "", *options: str, wait: bool = True) -> Worker:
        """Start a fleet's worker, and wait until a node has accepted it."""
        worker = self.launch([COMMAND, "--project", str(project), *options], string)
        if wait:
            wait_until(lambda: "serving pool" in worker.log or worker.process.poll() is not None)
            assert worker.process.poll() is None, worker.log
        return worker

    def serve(self, project: Path, string: str = "", *, slots: int = 4) -> Worker:
        """Start a process that offers the project's tools with `serve`."""
        worker = self.launch([sys.executable, "-c", SERVE.format(slots=slots)], string, project)
        wait_until(lambda: any(f"-{worker.pid}-" in it["id"] for it in self.ask("worker", "ls")))
        return worker

    def wait_for_tool(self, tool: str) -> None:
        """Wait until every node knows a worker that has it."""
        for node in (1, 2, 3):
            with snakepit.connect(self.on_node(node, "ann"), timeout_s=WAIT_S) as client:
                wait_until(lambda: any(it.name == tool and it.nodes for it in client.tools()))

    def stop_node(self, node: int) -> None:
        [pid] = [it["pid"] for it in self.cluster.status() if it["node"] == node]
        os.kill(pid, signal.SIGTERM)
        assert not still_running([pid])

    def effects(self, event: str = "", name: str = "") -> list[Effect]:
        lines = self.ledger.read_text().splitlines() if self.ledger.exists() else []
        effects = [Effect(float(time), int(pid), *rest) for time, pid, *rest in map(str.split, lines)]
        return [it for it in effects if event in ("", it.event) and name in ("", it.name)]

    def reset(self) -> None:
        """Kill the workers, and remove their jobs and fleets."""
        for worker in self.workers:
            worker.process.kill()
            worker.process.wait()
            print(f"--- worker {worker.pid}\n{worker.log[-4000:]}")
        self.workers.clear()
        self.ledger.unlink(missing_ok=True)
        for job in self.client.jobs(state="open"):
            self.client.job(job.id).cancel()
        for pool in self.ask("pool", "ls"):
            if pool["origin"] == "cluster":
                self.command("pool", "rm", pool["name"])
        wait_until(lambda: not self.ask("pool", "ls"))


@contextlib.contextmanager
def running(folder: Path, **environment: str) -> Iterator[Site]:
    mcp_node.snakepit("cluster", "keygen", str(folder / "node.key"))
    environment["SNAKEPIT_NODE__KEY"] = str(folder / "node.key")
    with (
        local_cluster(
            3, quick_elections=True, environment=environment, dir=folder / "nodes", shutdown_timeout_s=1
        ) as cluster,
        contextlib.ExitStack() as stack,
    ):
        site = Site(cluster, folder, stack)
        try:
            yield site
        finally:
            for worker in site.workers:
                worker.process.kill()
                worker.process.wait()
