"""A call that uses up its time starts its tool once, counts as one failure, and is reported as a timeout."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator

import pytest

import snakepit
from snakepit import CallOptions, LocalCluster, errors
from tests.support.real_nodes import local_cluster, needs_nodes

pytestmark = needs_nodes
# The default of a pool's `breaker_failures`.
FAILURES_MAX = 5


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter="tests.cluster.caller_tools", workers=1) as cluster:
        assert starts(cluster, "") == 0
        yield cluster


def starts(node: LocalCluster, name: str) -> int:
    with node.connect() as client:
        return client.call("starts", name=name).value


def test_python_client(node: LocalCluster, reserve_port: Callable[[], int]) -> None:
    # Like the default endpoints under `snakepit dev`, most of these have no node.
    endpoints = [*node.endpoints, *(f"127.0.0.1:{reserve_port()}" for _ in range(2))]
    options = CallOptions(timeout_s=1.5, idempotent=True)
    with snakepit.connect(endpoints, principal="python") as client:
        for _ in range(FAILURES_MAX):
            with pytest.raises(errors.Unknown, match=r"(?i)deadline"):
                client.call("hang", name="python", options=options)
    assert starts(node, "python") == FAILURES_MAX


def test_command_line(node: LocalCluster) -> None:
    command = [os.environ["SNAKEPIT_BIN"], "call", "hang", "name=cli", "--idempotent", "--deadline", "2s"]
    environment = os.environ | {"SNAKEPIT_ENDPOINTS": node.endpoints[0]}
    assert subprocess.run(command, env=environment, check=False).returncode == 1
    assert starts(node, "cli") == 1
