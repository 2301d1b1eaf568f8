"""Snakepit and etcd with default settings, each node on its own host behind a `Router`."""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import re
import struct
import sys
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from uuid import uuid4

from snakepit import Client, connect

from bench_lib.host.processes import Child, output_of
from bench_lib.host.router import CLIENT, NODES, Router, address
from bench_lib.systems.etcd import ETCD, ETCDCTL

ROOT = Path(__file__).parents[3]
TIMEOUT_S = 60
# The fields of `struct faults` in faults.c. The last two make syncs and writes hang.
FAULTS = struct.Struct("48x2Q")

# By name: a function that returns once it has made progress. At first, each uses node 1.
Activities = dict[str, Callable[[], object]]


def request(node: int, port: int, path: str, body: object = None) -> str:
    """Send an HTTP request to a node. Raises OSError unless it succeeds."""
    with contextlib.closing(http.client.HTTPConnection(address(node), port, timeout=TIMEOUT_S)) as connection:
        connection.request(
            "GET" if body is None else "POST", path, None if body is None else json.dumps(body)
        )
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(response.read().decode())
        return response.read().decode()


class RoutedSnakepit:
    """Every node runs the pool `calls`. Only node 2 runs `streams`, so that its jobs survive node 1."""

    name = "Snakepit"

    def __init__(
        self,
        binary: str,
        router: Router,
        folder: Path,
        stack: contextlib.ExitStack,
        pool: Mapping[str, object] | None = None,
    ) -> None:
        """`pool` has further settings of the pools."""
        self._pool = pool or {}
        self._binary, self._router, self._folder, self._stack = binary, router, folder, stack
        self.nodes: dict[int, Child] = {}
        self._library = folder / "faults.so"
        output_of(
            ["cc", "-shared", "-fPIC", "-o", self._library, ROOT / "cluster-tests/src/faults.c", "-ldl"]
        )
        for node in NODES:
            self._configure(node)
            self.start(node)
        self._run("cluster", "init")

    def _configure(self, node: int) -> None:
        host, data = address(node), self._folder / str(node)
        lines = ["[node]", f"id = {node}", "cluster_id = 'faults'", f"data_dir = '{data}'", "insecure = true"]
        lines += ["[listen]", f"client = '{host}:7001'", f"peer = '{host}:7101'", f"http = '{host}:7201'"]
        for pool in ("calls", "streams") if node == 2 else ("calls",):
            lines += [
                "[[pool]]",
                f"name = '{pool}'",
                "adapter = 'bench_lib.programs.fault_tools'",
                "size = 1",
            ]
            lines += [f"python = '{sys.executable}'", f"cwd = '{ROOT / 'scripts'}'"]
            lines += [f"{key} = {json.dumps(value)}" for key, value in self._pool.items()]
        data.with_suffix(".toml").write_text("\n".join(lines))
        data.with_suffix(".faults").write_bytes(FAULTS.pack(0, 0))

    def start(self, node: int) -> None:
        """Start a node's process."""
        path = self._folder / str(node)
        env = {
            "LD_PRELOAD": str(self._library),
            "SNAKEPIT_FAULTS": f"{path}.faults",
            "SNAKEPIT_SYNCED": "/dev/null",
        }
        command = [*self._router.enter(node), self._binary, "node", "--config", f"{path}.toml"]
        self.nodes[node] = Child(command, path.with_suffix(".log"), env=env)
        self._stack.callback(self.nodes[node].stop, 1)

    def _run(self, *words: str) -> str:
        return output_of(
            [self._binary, *words, "--endpoints", ",".join(f"{address(node)}:7001" for node in NODES)]
        )

    def _metric(self, node: int, name: str) -> int:
        lines = request(node, 7201, "/metrics").splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def has_workers(self) -> bool:
        """Return whether the pool `calls` is ready on every node."""
        ready = re.compile(r'^snakepit_worker_ready\{.*"calls".* 1$', re.MULTILINE)
        return all(ready.search(request(node, 7201, "/metrics")) for node in NODES)

    def lead(self, node: int) -> None:
        """Wait until all nodes are ready, and make this one the leader."""
        self._run("cluster", "status", "--wait", f"{TIMEOUT_S}s")
        if not self._metric(node, "snakepit_raft_leader"):
            self._run("cluster", "transfer", str(node))

    def term(self) -> int:
        """Return the latest term."""
        return max(self._metric(node, "snakepit_raft_term") for node in NODES)

    def set_disk(self, node: int, *, hangs: bool) -> None:
        """Block or unblock a node's writes and syncs."""
        with (self._folder / f"{node}.faults").open("r+b") as file:
            file.write(FAULTS.pack(hangs, hangs))

    def connect(self, stack: contextlib.ExitStack, nodes: tuple[int, ...] = NODES) -> Client:
        """Return a new client, which begins with the first of these nodes."""
        return stack.enter_context(connect([f"{address(node)}:7001" for node in nodes]))

    def activities(self, stack: contextlib.ExitStack) -> Activities:
        """Give each activity its own client, so that none profits from what another has found out."""
        writer, caller, watcher, reader = (self.connect(stack) for _ in range(4))
        written, called, numbers = (
            writer.create_session(uuid4().hex),
            caller.create_session(uuid4().hex),
            itertools.count(),
        )
        watched = self.connect(stack, NODES[1:]).create_session(uuid4().hex)
        watch = stack.enter_context(watcher.session(watched.id).watch())
        job = reader.submit("tokens", pool="streams")
        stack.callback(job.cancel)
        stream = stack.enter_context(job.stream())
        background = stack.enter_context(ThreadPoolExecutor(1))

        def see_change() -> None:
            background.submit(watched.put, "x", next(numbers))
            next(watch)

        return {
            "writes": lambda: written.put("x", next(numbers)),
            "calls": lambda: caller.call("count", called, pool="calls", idempotent=True),
            "watches": see_change,
            "streams": lambda: next(stream),
        }


class RoutedEtcd:
    """Writes use the JSON gateway, and watches use etcdctl, which has the official client."""

    name = "etcd"

    def __init__(self, router: Router, folder: Path, stack: contextlib.ExitStack) -> None:
        self._router, self._folder = router, folder
        self._control = [ETCDCTL, "--endpoints", ",".join(f"{address(node)}:2379" for node in NODES)]
        members = ",".join(f"{node}=http://{address(node)}:2380" for node in NODES)
        for node in NODES:
            client, peer = (f"http://{address(node)}:{port}" for port in (2379, 2380))
            command = [
                *(*router.enter(node), ETCD, "--name", node, "--data-dir", folder / f"etcd-{node}"),
                *("--listen-client-urls", client, "--advertise-client-urls", client),
                *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                *("--initial-cluster", members),
            ]
            stack.callback(Child(command, folder / f"etcd-{node}.log").stop, 1)

    def _status(self, node: int) -> Any:
        return json.loads(request(node, 2379, "/v3/maintenance/status", {}))

    def _put(self, nodes: list[int], key: str = "written") -> None:
        """Write through the first of these nodes. After an error, move it to the end and retry."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                request(nodes[0], 2379, "/v3/kv/put", {"key": base64.b64encode(key.encode()).decode()})
                return
            nodes.append(nodes.pop(0))
            time.sleep(0.05)
        raise TimeoutError("etcd accepts no writes")

    def lead(self, node: int) -> None:
        """Wait until all nodes are ready, and make this one the leader."""
        for each in NODES:
            self._put([each])
        status = self._status(node)
        if (member := status["header"]["member_id"]) != status["leader"]:
            output_of([*self._control, "move-leader", f"{int(member):x}"])

    def term(self) -> int:
        """Return the latest term."""
        return max(int(self._status(node)["raftTerm"]) for node in NODES)

    def writes(self, _: contextlib.ExitStack) -> Activities:
        """Write through node 1 until it reports an error."""
        nodes = list(NODES)
        return {"writes": lambda: self._put(nodes)}

    def watches(self, stack: contextlib.ExitStack) -> Activities:
        """Watch through node 1, while writing through the others."""
        # The client would choose a node at random.
        self._router.cut(CLIENT, NODES[1:])
        key, revision = "watched", int(self._status(1)["header"]["revision"])
        command = [*self._control, "watch", key, "--rev", revision + 1, "-w", "json"]
        watcher = Child(command, self._folder / "etcdctl.log", piped=True)
        stack.callback(watcher.stop)
        stack.callback(watcher.process.kill)

        def see_change(node: int = 2) -> None:
            self._put([node], key)
            if not watcher.pipes[1].readline():
                raise EOFError("etcdctl has ended")

        see_change(1)
        self._router.repair()
        return {"watches": see_change}
