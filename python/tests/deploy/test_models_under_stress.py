"""A deployed model keeps serving while its workers are slow to load, sick or overloaded."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from snakepit import Client, connect, errors
from tests.deploy.open_jobs import project, wait_until_suspended
from tests.deploy.projects import Deployer, succeeds, version
from tests.deploy.test_deploy import running, wait_for
from tests.deploy.test_job_check import SHOP
from tests.support.real_nodes import needs_nodes
from tests.support.waiting import WAIT_S, wait_until

pytestmark = needs_nodes

MODEL = """
import ctypes, os, pathlib, time
from snakepit import tool

IS_FIXED = False
HOLDS, NODE = pathlib.Path(os.environ["HOLDS"]), os.environ["SNAKEPIT_NODE_ID"]

class Tools:
    def __init__(self):
        while not IS_FIXED and (HOLDS / NODE).exists():
            time.sleep(0.02)

    @tool(idempotent=True)
    def predict(self, text: str, seconds: float = 0) -> bool:
        if text == "poison" and not IS_FIXED:
            ctypes.string_at(0)
        if (HOLDS / f"sick-{NODE}").exists():
            raise RuntimeError("CUDA error: device-side assert triggered")
        time.sleep(seconds)
        return IS_FIXED
"""
BROKEN = version("", settings="slots = 2") | {"app.py": MODEL}
FIXED = BROKEN | {"app.py": MODEL.replace("IS_FIXED = False", "IS_FIXED = True")}


@pytest.fixture
def deployer(tmp_path: Path) -> Deployer:
    return Deployer(tmp_path)


@contextlib.contextmanager
def surge(client: Client) -> Iterator[list[bool]]:
    """Callers who would wait for three times their timeout at a single worker. Yields their results."""
    results: list[bool] = []
    stop = threading.Event()

    def call() -> None:
        while not stop.is_set():
            try:
                results.append(client.call("predict", text="hello", seconds=0.3, timeout_s=3).value)
            except errors.CircuitOpen:
                raise
            except (errors.Unknown, errors.Unavailable):
                pass

    with ThreadPoolExecutor(60) as threads:
        tasks = [threads.submit(call) for _ in range(60)]
        try:
            yield results
        finally:
            stop.set()
        for task in tasks:
            task.result()


def test_a_fix_is_deployed_during_a_surge_while_crashed_workers_reload(deployer: Deployer) -> None:
    def ready() -> list[str]:
        return [worker.id for worker in client.workers() if worker.state in ("ready", "busy")]

    with running(deployer, 3) as cluster, cluster.connect() as client, ThreadPoolExecutor() as threads:
        wait_for(deployer, deployer.deploy(BROKEN), 3)
        for node in (1, 2, 3):
            deployer.hold(node)
        poison = threads.submit(client.call, "predict", text="poison", timeout_s=3 * WAIT_S)
        wait_until(lambda: len(ready()) == 1)
        survivor = ready()
        with surge(client) as results:
            wait_until(lambda: len(results) > 100)
            assert (ready(), poison.done()) == (survivor, False)
            wait_for(deployer, deployer.deploy(FIXED), 3)
            wait_until(lambda: results.count(True) > 100)
        # Its last retry may reach the old worker while the nodes switch.
        with contextlib.suppress(errors.Unknown):
            assert poison.result().value is True
        assert client.call("predict", text="poison").value is True


def test_a_clients_retries_spare_the_last_worker(deployer: Deployer) -> None:
    release = version("", settings="retries_max = 0\nqueue_timeout_ms = 300") | {"app.py": MODEL}
    with running(deployer, 3) as cluster:
        wait_for(deployer, deployer.deploy(release), 3)
        for node in (1, 2, 3):
            deployer.hold(node)
        url = cluster.mcp_urls[0].removesuffix("/mcp") + "/v1/call/predict"
        texts = ["poison"] * 4 + ["hello"]
        statuses = [httpx.post(url, json={"text": text}, timeout=WAIT_S).status_code for text in texts]
        assert statuses == [502, 502, 429, 429, 200]

        # A node that stops reporting hasn't left the pool.
        [survivor] = [it["node"] for it in deployer.ask("worker", "ls") if it["state"] in ("ready", "busy")]
        pid = cluster.pids[1 if survivor == 3 else 2]
        os.kill(pid, signal.SIGSTOP)
        try:
            for _ in range(5):
                assert httpx.post(url, json={"text": "poison"}, timeout=WAIT_S).status_code == 429
        finally:
            os.kill(pid, signal.SIGCONT)


def test_a_job_that_crashes_shared_workers_spares_the_last_one(deployer: Deployer) -> None:
    def states() -> list[str]:
        return sorted(worker.state for worker in client.workers() if worker.place == 0 and worker.running)

    with running(deployer, 3) as cluster, cluster.connect() as client:
        wait_for(deployer, deployer.deploy(version("", settings="slots = 8") | {"app.py": MODEL}), 3)
        session = client.create_session("s")
        while len(states()) < 3:
            job = session.submit("predict", text="bystander", seconds=3 * WAIT_S, idempotent=False)
            # A burst of them could take all slots.
            wait_until(lambda job=job: job.status().state == "running")
        for node in (1, 2, 3):
            deployer.hold(node)
        poison = session.submit("predict", text="poison")
        wait_until(lambda: len(states()) == 1)
        for _ in range(20):
            assert client.call("predict", text="hello", seconds=0.1).value is False
        assert poison.status().attempt == 2


@pytest.mark.parametrize("as_jobs", [False, True], ids=["calls", "jobs"])
def test_a_sick_worker_leaves_its_work_to_other_nodes(deployer: Deployer, as_jobs: bool) -> None:
    def fails_once() -> bool:
        try:
            if as_jobs:
                session.submit("predict", text="hello").result(timeout_s=WAIT_S)
            else:
                client.call("predict", text="hello")
        except errors.ToolError:
            return True
        return False

    def count_failures(calls: int) -> int:
        return sum(fails_once() for _ in range(calls))

    def findings() -> str:
        return deployer.start("doctor").communicate(timeout=WAIT_S)[0]

    with running(deployer, 3) as cluster, connect(cluster.endpoints[0]) as client:
        wait_for(deployer, deployer.deploy(BROKEN), 3)
        session = client.create_session("s")
        [sick] = [worker.id for worker in client.workers() if worker.node_id == 1]
        marker = deployer.folder / "holds/sick-1"
        marker.touch()
        wait_until(lambda: count_failures(20) > 0 and f"worker {sick} on node 1" in findings())
        assert count_failures(300) < 30
        marker.unlink()
        wait_until(lambda: count_failures(20) == 0 and "keeps raising" not in findings())
        assert client.call("predict", text="hello").worker_id == sick


def test_the_deploy_check_waits_for_a_worker_that_loads_for_over_a_minute(deployer: Deployer) -> None:
    loads_slowly_once = "if (FOLDER / 'slow').exists(): (FOLDER / 'slow').unlink(); time.sleep(61)"
    with running(deployer, 1) as cluster, cluster.connect() as client:
        deployer.deploy(project(SHOP))
        wait_until_suspended([client.create_session("a").submit("fulfil", card="1")])
        (deployer.folder / "holds/slow").touch()
        result = succeeds(deployer.begin(project(SHOP + loads_slowly_once)))
        assert result["job_coverage"] == {"checked": 1, "total": 1}
