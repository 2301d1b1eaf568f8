"""A cluster on this machine that ends with this process."""

from __future__ import annotations

import os
import sys
import threading
import time
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, Final, Self

from snakepit._client._aio_client import AsyncClient, connect_async
from snakepit._client._client import Client, connect
from snakepit._client._traces import short_traces
from snakepit._local._launch import Launch, Settings
from snakepit._local._project import read_project
from snakepit._local._project_pool import start_pool
from snakepit._tools import _importing
from snakepit.errors import Refused, Unavailable

START_TIMEOUT_S: Final = 60.0
SHUTDOWN_TIMEOUT_S: Final = 15.0
_ELECTION_S: Final = 20.0


@short_traces
class LocalCluster:
    """Run a cluster on this machine, for tests and scripts.

    Use it as a context manager, or call `start` and `stop`. You can start it again after stopping it. All its
    processes exit when your process does, even after a crash. To test failure handling, `kill` a node, such
    as the `leader`, and `start` it again.

    - `project`: a project's directory, or any file in it, such as `__file__`. Its tools run with its settings
      and its `.env` file, as in `snakepit dev`.
    - `adapter`: the tools to serve, as an import path, a module or a class. Defaults to the project's.
      Without either, no workers start. Workers can import anything that your process can.
    - `workers`: the number of workers per node.
    - `dir`: a directory that keeps the data between runs. Defaults to a temporary directory.
    - `binary`: the `snakepit` executable. Defaults to SNAKEPIT_BIN, then the one in this Python environment,
      then the one on the PATH.
    - `base_port`: 0 picks free ports.
    - `environment`: environment variables for the nodes and their workers. These can include node settings,
      such as SNAKEPIT_LIMITS__SESSIONS_MAX.
    """

    def __init__(
        self,
        nodes: int = 1,
        *,
        project: str | os.PathLike[str] | None = None,
        adapter: str | ModuleType | type = "",
        workers: int = 2,
        python: str = "",
        binary: str = "",
        dir: str | Path = "",  # noqa: A002
        base_port: int = 0,
        environment: Mapping[str, str] | None = None,
        start_timeout_s: float = START_TIMEOUT_S,
        shutdown_timeout_s: float = SHUTDOWN_TIMEOUT_S,
    ) -> None:
        self._project = None if project is None else read_project(project)
        self._adapter = path_of(adapter)
        self._settings = Settings(
            nodes=nodes,
            adapter=self._adapter if project is None else "",
            workers=workers,
            python=python,
            binary=binary,
            dir=str(Path(dir).resolve()) if dir else "",
            base_port=base_port,
            environment=environment or {},
            start_timeout_s=start_timeout_s,
            shutdown_timeout_s=shutdown_timeout_s,
        )
        self._lock = threading.Lock()
        self._launch: Launch | None = None
        self._finalizer: weakref.finalize[[], Self] | None = None

    def start(self, node: int | None = None) -> Self:
        """Start the cluster and wait until its nodes and workers are ready. Does nothing if it is running.

        Pass `node` to restart a single node after `kill`.

        Raises Invalid if the executable isn't found, or if this is called while a worker imports its adapter.
        Raises Unavailable if the cluster isn't ready in time or its workers fail to start.
        """
        _importing.refuse_cluster()
        if node is not None:
            self._running.run("start", str(node))
            return self
        with self._lock:
            if self._launch is not None and self._launch.runs:
                return self
            launch = Launch(self._settings)
            # Also runs at the interpreter's exit, and when this object is garbage-collected.
            finalizer = weakref.finalize(self, launch.end)
            try:
                launch.begin()
                if self._project is not None:
                    start_pool(self._project, self._adapter, self._settings, launch)
            except BaseException:
                finalizer()
                raise
            self._launch, self._finalizer = launch, finalizer
        return self

    def stop(self) -> None:
        """Stop the cluster, giving running calls `shutdown_timeout_s` to finish. Safe to call again."""
        with self._lock:
            if self._finalizer is not None:
                self._finalizer()
            self._launch = self._finalizer = None

    def kill(self, node: int) -> None:
        """Kill a node to simulate a crash. Nodes are numbered from 1. Killing all nodes stops the cluster."""
        self._running.run("kill", str(node))

    def leader(self) -> int:
        """Return the number of the leader node, waiting for an election if necessary."""
        for nodes in self._poll_status():
            for node in nodes:
                if node.get("role") == "leader":
                    return int(node["node"])
        raise Unavailable("the nodes have no leader", hint="start a majority of the nodes to restore quorum")

    def status(self) -> list[dict[str, Any]]:
        """Return the state of each node, in the format of `snakepit cluster status -o json`."""
        nodes: list[dict[str, Any]] = self._running.run("status")
        return nodes

    @property
    def endpoints(self) -> list[str]:
        """The addresses of the nodes. Raises Refused if the cluster is not running."""
        return list(self._running.endpoints)

    @property
    def mcp_urls(self) -> list[str]:
        """The URL of each node's MCP endpoint. Raises Refused if a node has none."""
        for nodes in self._poll_status():
            if all(node.get("role") or not node.get("pid") for node in nodes):
                break
        addresses = {node["node"]: node.get("web") for node in nodes}
        if missing := [str(node) for node, address in addresses.items() if not address]:
            raise Refused(
                f"there is no MCP endpoint on node {', '.join(missing)}",
                hint="its port may be in use; see the node's log, or choose another base_port",
            )
        return [f"http://{address}/mcp" for address in addresses.values()]

    @property
    def dir(self) -> Path:
        """The directory that holds the cluster's data and logs."""
        return Path(self._running.dir)

    @property
    def pids(self) -> list[int]:
        """The process ids of the running nodes."""
        return self._running.pids

    def connect(self, **options: Any) -> Client:
        """Create a client for this cluster. Takes the same options as `snakepit.connect`."""
        return connect(self.endpoints, **options)

    def connect_async(self, **options: Any) -> AsyncClient:
        """Create an asyncio client for this cluster."""
        return connect_async(self.endpoints, **options)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        state = ",".join(self._launch.endpoints) if self._launch is not None else "stopped"
        return f"<{type(self).__name__} {state}>"

    def _poll_status(self) -> Iterator[list[dict[str, Any]]]:
        """The status, again and again. There is none during an election, or while the machine is too busy."""
        deadline, is_last = time.monotonic() + _ELECTION_S, False
        while not is_last:
            is_last = time.monotonic() >= deadline
            try:
                yield self.status()
            except Refused:
                if is_last or 2 * len(self.pids) <= len(self.endpoints):
                    raise
            time.sleep(0.05)

    @property
    def _running(self) -> Launch:
        if self._launch is None:
            raise Refused("the cluster is not running", hint="start it, or use it in a `with` block")
        return self._launch


class Node(LocalCluster):
    """A single-node cluster. See `LocalCluster`."""

    def __init__(self, *, adapter: str | ModuleType | type = "", **options: Any) -> None:
        super().__init__(1, adapter=adapter, **options)

    @property
    def endpoint(self) -> str:
        """The address of the node. Raises Refused if it is not running."""
        return self.endpoints[0]


def path_of(adapter: str | ModuleType | type) -> str:
    """The path with which a worker imports an adapter."""
    if isinstance(adapter, str):
        return adapter
    module = adapter.__name__ if isinstance(adapter, ModuleType) else adapter.__module__
    if module == "__main__":
        main = sys.modules["__main__"]
        spec = getattr(main, "__spec__", None)
        file = getattr(main, "__file__", None)
        if spec is None and file is None:
            raise Refused(
                "an adapter defined in an interactive session has no import path", hint="move it to a module"
            )
        module = spec.name if spec is not None else Path(str(file)).stem
    return module if isinstance(adapter, ModuleType) else f"{module}.{adapter.__qualname__}"
