"""A cluster on this machine that ends with this process."""

from __future__ import annotations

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
from snakepit._tools import _importing
from snakepit.errors import Refused, Unavailable

START_TIMEOUT_S: Final = 60.0
SHUTDOWN_TIMEOUT_S: Final = 15.0
_ELECTION_S: Final = 20.0


@short_traces
class LocalCluster:
    """Nodes and workers on this machine, from `start` to `stop` or within `with`. Can be started again.

    To test how a program copes with failures, `kill` a node, for example the `leader`, and `start` it again.

    All its processes end when this process ends, for any reason. The `workers` of each node serve `adapter`:
    a path, a module or a class. Without an adapter there are no workers. Workers can import what this process
    can import. `dir` keeps the data for the next start; the default is a temporary folder. `binary` is the
    program `snakepit`; the default is SNAKEPIT_BIN, the program of this Python environment, or the one on the
    path. If `base_port` is 0, free ports are chosen. `environment` is passed to the nodes and their workers,
    and can contain settings of the nodes, such as SNAKEPIT_LIMITS__SESSIONS_MAX.
    """

    def __init__(
        self,
        nodes: int = 1,
        *,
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
        self._settings = Settings(
            nodes=nodes,
            adapter=path_of(adapter),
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

        With `node`, start only this node again, after `kill`. Raises Invalid if the program is not found or
        if a worker is importing its adapter, and Unavailable if the cluster is not ready in time or its
        workers do not start.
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
            except BaseException:
                finalizer()
                raise
            self._launch, self._finalizer = launch, finalizer
        return self

    def stop(self) -> None:
        """Stop the cluster. Running calls have `shutdown_timeout_s` to finish. Later calls do nothing."""
        with self._lock:
            if self._finalizer is not None:
                self._finalizer()
            self._launch = self._finalizer = None

    def kill(self, node: int) -> None:
        """Kill a node, as in a crash. Nodes are numbered from 1. The cluster ends with its last node."""
        self._running.run("kill", str(node))

    def leader(self) -> int:
        """The number of the node that leads the cluster. Waits for an election."""
        for nodes in self._poll_status():
            for node in nodes:
                if node.get("role") == "leader":
                    return int(node["node"])
        raise Unavailable("the nodes have no leader", hint="start more than half of them")

    def status(self) -> list[dict[str, Any]]:
        """The state of each node, as `snakepit cluster status -o json` prints it."""
        nodes: list[dict[str, Any]] = self._running.run("status")
        return nodes

    @property
    def endpoints(self) -> list[str]:
        """The addresses of the nodes. Raises Refused if the cluster is not running."""
        return list(self._running.endpoints)

    @property
    def mcp_urls(self) -> list[str]:
        """The URL for MCP clients of each node. Raises Refused if a node has none."""
        for nodes in self._poll_status():
            if all(node.get("role") or not node.get("pid") for node in nodes):
                break
        addresses = {node["node"]: node.get("web") for node in nodes}
        if missing := [str(node) for node, address in addresses.items() if not address]:
            raise Refused(
                f"there is no MCP endpoint on node {', '.join(missing)}",
                hint="its port may be in use; see the log of the node, or choose another base_port",
            )
        return [f"http://{address}/mcp" for address in addresses.values()]

    @property
    def dir(self) -> Path:
        """The folder of its data and logs."""
        return Path(self._running.dir)

    @property
    def pids(self) -> list[int]:
        """The process ids of the nodes that run."""
        return self._running.pids

    def connect(self, **options: Any) -> Client:
        """Create a client of all nodes. The options are those of `snakepit.connect`."""
        return connect(self.endpoints, **options)

    def connect_async(self, **options: Any) -> AsyncClient:
        """Create a client for asyncio."""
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
            raise Refused("the cluster is not running", hint="start it, or use it within `with`")
        return self._launch


class Node(LocalCluster):
    """A cluster of one node. See `LocalCluster`."""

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
            raise Refused("an adapter of an interactive session has no path", hint="put it into a module")
        module = spec.name if spec is not None else Path(str(file)).stem
    return module if isinstance(adapter, ModuleType) else f"{module}.{adapter.__qualname__}"
