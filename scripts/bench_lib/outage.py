"""The time from SIGKILL of the leader to the next acknowledged write, without the pauses of a client.

A client that waits for its attempt, or pauses before the next one, adds its own time. So a new write starts
at short intervals, whether or not the earlier ones have ended. The same code does this for both systems.
"""

from __future__ import annotations

import itertools
import os
import random
import signal
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from typing import Any, NamedTuple

import grpc
from snakepit._proto import snakepit_bridge_pb2 as bridge
from snakepit._values import _encoding

from bench_lib.systems.etcd import Etcd
from bench_lib.systems.snakepit import Cluster

INTERVAL_S = 0.002
TIMEOUT_S = 30.0
# Writes before the kill. The time varies, so that the kill has no fixed place between two heartbeats.
WARMUP_S = (2.0, 2.5)
VALUE = "x" * 256


class Target(NamedTuple):
    """The leader of a running cluster, the other nodes, and an encoded write."""

    leader_pid: int
    survivors: list[str]
    method: str
    request: bytes
    is_success: Callable[[bytes], bool]
    still_leads: Callable[[], bool]


def measure_s(cluster: Cluster | Etcd) -> float:
    """Kill the leader of a running cluster, and return how long writes paused."""
    return _outage_s(_etcd(cluster) if isinstance(cluster, Etcd) else _snakepit(cluster))


def first_success_s(start: Callable[[], Future[Any]], is_success: Callable[[Any], bool]) -> float:
    """Start attempts until one succeeds. Return the moment of this success, by `time.perf_counter`."""
    successes: list[float] = []
    succeeded = threading.Event()

    def ended(attempt: Future[Any]) -> None:
        if not attempt.cancelled() and attempt.exception() is None and is_success(attempt.result()):
            successes.append(time.perf_counter())
            succeeded.set()

    deadline = time.perf_counter() + TIMEOUT_S
    while time.perf_counter() < deadline:
        start().add_done_callback(ended)
        if succeeded.wait(INTERVAL_S):
            return successes[0]
    raise SystemExit(f"error: no write was acknowledged in {TIMEOUT_S:.0f} s")


def _outage_s(target: Target) -> float:
    with ExitStack() as stack:
        options = [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)]
        channels = [stack.enter_context(grpc.insecure_channel(node, options)) for node in target.survivors]
        methods: Any = itertools.cycle([channel.unary_unary(target.method) for channel in channels])

        def start() -> Any:
            metadata = [("x-snakepit-request-id", str(uuid.uuid4()))]
            return next(methods).future(target.request, timeout=TIMEOUT_S, metadata=metadata)

        end = time.perf_counter() + random.uniform(*WARMUP_S)  # noqa: S311
        while time.perf_counter() < end:
            start().result()
        if not target.still_leads():
            raise SystemExit("error: the leader has changed before its end\nhint: measure on a quiet machine")
        killed = time.perf_counter()
        os.kill(target.leader_pid, signal.SIGKILL)
        return first_success_s(start, target.is_success) - killed


def _snakepit(cluster: Cluster) -> Target:
    assert cluster.nodes is not None
    with cluster.nodes.connect() as client:
        client.create_session("outage").register("v", VALUE)
    value, _ = _encoding.encode(VALUE, "string")
    request = bridge.SetVariableRequest(session_id="outage", variable_identifier="v", value=value)
    nodes = cluster.nodes
    leader, survivors = nodes.leader() - 1, nodes.endpoints
    del survivors[leader]
    return Target(
        cluster.pids()[leader],
        survivors,
        "/snakepit.bridge.BridgeService/SetVariable",
        request.SerializeToString(),
        lambda response: bridge.SetVariableResponse.FromString(response).success,
        lambda: nodes.leader() - 1 == leader,
    )


def _etcd(cluster: Etcd) -> Target:
    leader, survivors = cluster.leader() - 1, list(cluster.clients)
    del survivors[leader]
    # A PutRequest of etcd has its key and its value in the same fields, with the same encoding.
    request = bridge.SetVariableRequest(session_id="v", variable_identifier=VALUE).SerializeToString()
    return Target(
        cluster.pids()[leader],
        survivors,
        "/etcdserverpb.KV/Put",
        request,
        lambda _: True,
        lambda: cluster.leader() - 1 == leader,
    )
