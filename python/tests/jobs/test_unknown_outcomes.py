"""Submits and polls while the cluster has no quorum."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from snakepit import Client, LocalCluster, connect, errors
from tests.api.client import Api
from tests.mcp.test_tasks import get, result_of, start, with_tasks
from tests.support.mcp_node import Mcp, snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_MS, WAIT_S, Gate, wait_until

pytestmark = needs_nodes
TIMEOUT_S = 2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    snakepit("cluster", "keygen", key := str(tmp_path_factory.mktemp("outage") / "node.key"))
    environment = {
        "SNAKEPIT_NODE__KEY": key,
        "SNAKEPIT_LIMITS__REQUEST_TIMEOUT_MS": str(1000 * TIMEOUT_S),
        "SNAKEPIT_JOBS__NODE_TIMEOUT_MS": str(FOREVER_MS),
        # Node 1 stays the leader, so it commits its proposals after each outage.
        "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MIN_MS": "50000",
        "SNAKEPIT_RAFT__ELECTION_TIMEOUT_MAX_MS": "60000",
    }
    with local_cluster(2, adapter="tests.mcp.durable_tools", workers=1, environment=environment) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: LocalCluster) -> Iterator[Client]:
    with connect(cluster.endpoints[0], timeout_s=WAIT_S) as client:
        # Otherwise, the first submit of each session would get no further than its creation.
        client.create_session("s")
        client.submit("fail", delay_s=3600).cancel()
        yield client


@contextlib.contextmanager
def outage(cluster: LocalCluster, client: Client) -> Iterator[list[str]]:
    """Freeze the follower. Each text that is added to the list must name a job that exists afterwards."""
    texts: list[str] = []
    wait_until(lambda: all(job.has_ended for job in client.jobs(tool="fail")))
    os.kill(cluster.pids[1], signal.SIGSTOP)
    try:
        yield texts
    finally:
        os.kill(cluster.pids[1], signal.SIGCONT)
    for text in texts:
        found = re.search(r"[0-9a-f]{32}(@[\w:]+)?", text)
        assert found, text
        wait_until(lambda job_id=found[0]: any(job.id.startswith(job_id) for job in client.jobs(tool="fail")))


def job_of_error(action: Callable[[], object]) -> str:
    with pytest.raises(errors.SnakepitError) as raised:
        action()
    assert raised.value.maybe_done
    return raised.value.job_id


def test_python_names_the_job(cluster: LocalCluster, client: Client) -> None:
    def transaction() -> None:
        with hasty.session("s").transaction() as draft:
            draft.submit("fail")

    with connect(cluster.endpoints[0], timeout_s=TIMEOUT_S) as hasty:
        for action in (lambda: hasty.submit("fail"), transaction, lambda: client.call("fail")):
            with outage(cluster, client) as texts:
                texts.append(job_of_error(action))


@pytest.mark.parametrize("words", [f"job submit fail --timeout={TIMEOUT_S}s", "call fail"])
def test_the_cli_names_the_job(cluster: LocalCluster, client: Client, words: str) -> None:
    command = [os.environ["SNAKEPIT_BIN"], *words.split(), "--endpoints", cluster.endpoints[0]]
    with outage(cluster, client) as texts:
        texts.append(subprocess.run(command, capture_output=True, text=True, check=False).stderr)


def test_http_names_the_job(cluster: LocalCluster, client: Client) -> None:
    api = Api.of(cluster)
    with outage(cluster, client) as texts:
        texts.append(api.send("POST submit/fail").body["job"])


def test_mcp_names_the_job_and_keeps_its_tasks(cluster: LocalCluster, client: Client, gate: Gate) -> None:
    mcp = Mcp(cluster.mcp_urls[0])
    stranger = mcp.with_headers({"Authorization": "Bearer sp_ann_" + "a" * 43})
    task_id = start(mcp, "hold", path=gate.path)
    with outage(cluster, client) as texts, ThreadPoolExecutor(2) as threads:
        polls = [threads.submit(get, caller, task_id) for caller in (mcp, stranger)]
        result = with_tasks(mcp, "tools/call", {"name": "fail", "arguments": {}}).result
        texts.append(result["content"][0]["text"].partition("job_id")[2])
    for task in (poll.result() for poll in polls):
        assert (task["taskId"], task["status"]) == (task_id, "working")
        assert "state is unknown" in task["statusMessage"]
    gate.open()
    assert result_of(mcp, task_id)["structuredContent"] == {"result": "done"}
    assert with_tasks(stranger, "tasks/get", {"taskId": task_id}).status == 401
