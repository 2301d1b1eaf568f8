"""The cluster's pools and workers."""

from __future__ import annotations

import json
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from snakepit._client._scope import Call, Scope, to_json
from snakepit._proto import cluster_v1_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods
from snakepit._values._from_message import from_message
from snakepit.errors import Invalid, SnakepitError

Action = Literal["restart", "drain", "kill"]

T = TypeVar("T")

# Words in the names of environment variables that contain secrets, as in `node/admin/src/releases/mod.rs`.
_SECRET_WORDS = frozenset(("TOKEN", "SECRET", "PASSWORD", "PASSWD", "KEY", "CREDENTIAL", "CREDENTIALS"))


@dataclass(frozen=True, slots=True)
class Circuit:
    """The state of the circuit breaker for a tool that failed repeatedly. Times are in seconds."""

    tool: str
    state: str
    failures: int
    retry_after_s: float


@dataclass(frozen=True, slots=True)
class Pool:
    """A worker pool and its state on `node_id`, the node that handled the request.

    - `definition`: the pool's settings.
    - `origin`: where the pool is defined: `cluster`, `file`, or `offer` for external workers (see `serve`).
    - `version`: for a `cluster` pool, incremented each time its definition changes.
    - `starting`: the number of worker processes that haven't connected yet.
    - `waiting`: the number of workers that aren't allowed to start yet.
    - `backing_off`: the number of workers waiting to restart after a crash.
    - `problem`: a one-line explanation of why workers are missing.
    - `problem_log`: the final output of the most recently failed worker, including its traceback.

    All counters reset to 0 when the node starts.
    """

    name: str
    origin: str
    version: int
    definition: Mapping[str, Any]
    node_id: int
    placed: bool
    tools: Sequence[str]
    desired: int
    ready: int
    starting: int
    waiting: int
    backing_off: int
    draining: int
    tainted: int
    slots: int
    running: int
    queued: int
    calls_ok: int
    calls_raised: int
    calls_lost: int
    restarts: int
    circuits: Sequence[Circuit]
    problem: str
    problem_log: str = ""
    starting_s: float = 0.0


@dataclass(frozen=True, slots=True)
class WorkerInfo:
    """The state of a worker.

    `problem` explains why the worker's predecessor exited, unless it was stopped on request, and
    `problem_age_s` is how many seconds ago that happened. `principal` is the user running an external worker
    (see `serve`), and is empty for workers that the node started. `code` identifies the code that it runs.
    """

    id: str
    node_id: int
    pid: int
    pool: str
    state: str
    calls: int
    running: int
    rss_bytes: int
    uptime_s: float
    restarts: int
    generation: int
    concurrency: str
    python_version: str
    problem: str
    place: int
    principal: str = ""
    problem_age_s: float = 0.0
    code: str = ""


def _listed(items: Iterable[T], left_out: int, name: str) -> list[T]:
    if left_out:
        warnings.warn(f"{left_out} {name} did not fit into the response", stacklevel=1)
    return list(items)


def list_pools() -> Call[list[Pool]]:
    """All pools."""
    return Scope().call(
        _methods.LIST_POOLS,
        pb.ListPoolsRequest(),
        lambda response: _listed(map(_pool, response.pools), response.left_out, "pools"),
    )


def put(
    name: str,
    definition: Mapping[str, Any],
    *,
    expected_version: int,
    create_only: bool,
    allow_secrets: bool,
    force: bool,
) -> Call[int]:
    """Create a pool, or replace its definition."""
    env = None if allow_secrets else definition.get("env")
    for variable in env if isinstance(env, Mapping) else ():
        if _SECRET_WORDS.intersection(str(variable).upper().split("_")):
            raise Invalid(
                f"env.{variable} looks like a secret, and the event log would keep it forever",
                hint="put it into a file on each node, and name that file in the setting env_file; "
                "if it is no secret, pass allow_secrets=True",
            )
    request = pb.PutPoolRequest(
        name=name,
        definition_json=to_json(definition, "definition"),
        expected_version=expected_version,
        create_only=create_only,
        refuse_overlaps=not force,
    )
    return Scope().call(_methods.PUT_POOL, request, lambda response: int(response.version))


def remove(name: str) -> Call[bool]:
    """Remove a pool."""
    return Scope().call(
        _methods.REMOVE_POOL, pb.RemovePoolRequest(name=name), lambda response: bool(response.existed)
    )


def workers() -> Call[list[WorkerInfo]]:
    """The workers of the node that answers."""
    return Scope().call(
        _methods.LIST_WORKERS,
        pb.ListWorkersRequest(),
        lambda response: _listed(map(_worker, response.workers), response.left_out, "workers"),
    )


def control(action: Action, *, worker_id: str, pool: str) -> Call[list[str]]:
    """Restart, drain or kill workers of the node that answers."""
    request = pb.ControlWorkersRequest(action=action, worker_id=worker_id, pool=pool)
    return Scope().call(_methods.CONTROL_WORKERS, request, lambda response: list(response.worker_ids))


def merge_workers(call: Call[list[WorkerInfo]], responses: Sequence[Any]) -> list[WorkerInfo]:
    """The workers of all nodes that answered, without duplicates. Raises the first error if none answered."""
    answers = [response for response in responses if not isinstance(response, SnakepitError)]
    if responses and not answers:
        raise responses[0]
    workers = {(worker.node_id, worker.id): worker for answer in answers for worker in call.read(answer)}
    return list(workers.values())


def merge_worker_ids(call: Call[list[str]], responses: Iterable[Any]) -> list[str]:
    """The ids of the affected workers of all nodes. Raises a node's error if there are none."""
    worker_ids: list[str] = []
    failure: SnakepitError | None = None
    for response in responses:
        if isinstance(response, SnakepitError):
            # Nodes without this worker report Invalid. Another error is more useful, because that node may
            # have the worker.
            failure = response if failure is None or not isinstance(response, Invalid) else failure
        else:
            worker_ids += call.read(response)
    if not worker_ids and failure is not None:
        raise failure
    return worker_ids


def _pool(pool: pb.Pool) -> Pool:
    circuits = (Circuit(it.tool, it.state, it.failures, it.retry_after_ms / 1000) for it in pool.circuits)
    return from_message(
        Pool,
        pool,
        definition=json.loads(pool.definition_json or "{}"),
        tools=tuple(pool.tools),
        circuits=tuple(circuits),
        starting_s=pool.starting_ms / 1000,
    )


def _worker(worker: pb.Worker) -> WorkerInfo:
    return from_message(
        WorkerInfo, worker, uptime_s=worker.uptime_ms / 1000, problem_age_s=worker.problem_age_ms / 1000
    )


keep_stored_path(__name__)
