"""Clusters for the tests of jobs, and the rules that their logs must obey."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

from snakepit import Client, Job, LogEvent, connect
from snakepit._local import _ports
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster
from tests.support.waiting import FOREVER_MS, WAIT_S, still_running, wait_until

ROUNDS = int(os.environ.get("SNAKEPIT_ROUNDS", "1"))
NODE_TIMEOUT = "SNAKEPIT_JOBS__NODE_TIMEOUT_MS"
POOL = "main"
# The tests kill workers often. The pool must replace them at once, and must never take a slow one for dead.
FORGIVING = {
    "breaker_failures": 0,
    "taint_crashes": 0,
    "backoff_min_ms": 10,
    "backoff_max_ms": 10,
    "heartbeat_misses_max": 1000,
    "queue_timeout_ms": FOREVER_MS,
}
# Tests that leave a tool hanging would otherwise wait for minutes.
IMPATIENT = {"cancel_grace_ms": 500, "drain_timeout_ms": 5_000}
# These events of an attempt may follow its end: they only record how its calls went on.
JOURNAL = ("CallEnded", "CallsRecorded", "CallChunksPut", "CallKeyHeld")


def pool_of(adapter: ModuleType, size: int) -> dict[str, Any]:
    place = {"python": sys.executable, "cwd": str(Path(__file__).parents[2])}
    return {"adapter": adapter.__name__, "size": size, **place, **FORGIVING, **IMPATIENT}


class Nodes:
    """A cluster that gives up no node by itself, so that only the faults of a test lose jobs."""

    def __init__(self, count: int, stack: contextlib.ExitStack, environment: dict[str, str]) -> None:
        self.ids = list(range(1, count + 1))
        self._environment = {NODE_TIMEOUT: str(10 * FOREVER_MS), **environment}
        self._sizes: dict[str, int] = {}
        # The folder and the ports must outlive the death of all nodes.
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="snakepit-"))
        port = _ports.reserve_base(count, stack)
        # All tests with several nodes freeze or restart some of them.
        self.cluster = local_cluster(
            count, quick_elections=count > 1, dir=folder, base_port=port, environment=self._environment
        )
        stack.enter_context(self.cluster)
        self.client = stack.enter_context(self.cluster.connect(timeout_s=WAIT_S))

    def put_pool(self, name: str, adapter: ModuleType, size: int, **settings: Any) -> None:
        self.client.put_pool(name, pool_of(adapter, size) | settings, allow_secrets=True)
        self._sizes[name] = size
        self.wait_for_workers()

    def back_up(self, folder: str) -> None:
        """Other tests may have left sealed sessions, whose keys need a backup too."""
        settings = str(self.cluster.dir / "node-1/node.toml")
        self.command("backup", folder, "--keys", f"{folder}-keys", "--config", settings)

    def wait_for_workers(self) -> None:
        def are_ready() -> bool:
            pools = [worker.pool for worker in self.client.workers() if worker.state in ("ready", "busy")]
            return all(pools.count(pool) >= size * len(self.ids) for pool, size in self._sizes.items())

        wait_until(are_ready)

    def run_jobs_only_on(self, node: int) -> None:
        self.client.resume_jobs()
        for other in self.ids:
            if other != node:
                self.client.pause_jobs(node=other)

    def restart(self, node: int, *, node_timeout_s: float | None = None) -> None:
        self.cluster.kill(node)
        self.start(node, node_timeout_s=node_timeout_s)

    def start(self, node: int, *, node_timeout_s: float | None = None) -> None:
        """Start a node that is down. Only attempts on this node get the timeout."""
        usual = self._environment[NODE_TIMEOUT]
        if node_timeout_s is not None:
            self._environment[NODE_TIMEOUT] = str(round(1000 * node_timeout_s))
        try:
            self.cluster.start(node)
        finally:
            self._environment[NODE_TIMEOUT] = usual
        self.wait_for_workers()

    def restart_all(self) -> None:
        """Kill all nodes at once, and start them again."""
        pids = self.cluster.pids
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        assert not still_running(pids)
        self.cluster.stop()
        self.cluster.start()
        self.wait_for_workers()

    @contextlib.contextmanager
    def frozen(self, node: int) -> Iterator[None]:
        """Freeze a node. Its workers go on."""
        pid = self.cluster.pids[node - 1]
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def connect_without(self, node: int) -> Client:
        endpoints = self.cluster.endpoints
        return connect(endpoints[: node - 1] + endpoints[node:], timeout_s=WAIT_S)

    def try_transfer(self, node: int) -> bool:
        """Whether the node has become the leader. On a busy machine, another one can win the election."""
        try:
            self.command("cluster", "transfer", str(node))
        except subprocess.CalledProcessError:
            return False
        return True

    def command(self, *words: str) -> str:
        return snakepit(
            *words, "--endpoints", ",".join(self.cluster.endpoints), "--timeout", f"{WAIT_S:.0f}s"
        )


@contextlib.contextmanager
def running(
    count: int, adapter: ModuleType, size: int, environment: dict[str, str] | None = None, **pool: Any
) -> Iterator[Nodes]:
    """A cluster with one pool. At the end, its log must obey the rules, and give the rows of each node."""
    with contextlib.ExitStack() as stack:
        nodes = Nodes(count, stack, environment or {})
        nodes.put_pool(POOL, adapter, size, **pool)
        yield nodes
        check_log(nodes.client.log())
        nodes.command("log", "verify")


def check_log(events: Iterable[LogEvent]) -> None:
    """A job ends once, has one attempt at a time, and only this attempt writes."""
    attempts: dict[int, str] = {}
    current: set[str] = set()
    # The jobs that an attempt submits with its end follow this end, in the same command.
    last_end = (0, "")
    for event in events:
        writer = event.cause.call_id.partition("/")[0]
        if event.kind == "JobSubmitted":
            attempts[event.position] = ""
        elif event.kind in ("JobStarted", "JobPostponed", "JobEnded"):
            fields = event.fields
            submitted = fields["submitted"]
            assert submitted in attempts, f"the job has ended before {event}"
            if event.kind == "JobStarted":
                assert not attempts[submitted], f"another attempt runs at {event}"
                attempts[submitted] = fields["call_id"]
                current.add(fields["call_id"])
                continue
            assert attempts[submitted] == fields["call_id"], f"another attempt ends with {event}"
            last_end = (event.raft_index, event.cause.request_id)
            current.discard(attempts.pop(submitted))
            if event.kind == "JobPostponed":
                attempts[submitted] = ""
            continue
        is_with_end = (event.raft_index, event.cause.request_id) == last_end
        if writer.startswith("job:") and event.kind not in JOURNAL and not is_with_end:
            assert writer in current, f"the attempt has ended before {event}"


def wait_for_state(job: Job, state: str) -> None:
    wait_until(lambda: job.status().state == state)


def state_at_end(job: Job) -> str:
    wait_until(lambda: job.status().has_ended)
    return job.status().state
