"""Tests of jobs in the pools of a real node: which workers run them, and what the metrics say."""

from __future__ import annotations

import contextlib
import shutil
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import CallOptions, Client, Job, LocalCluster, errors
from tests.cluster import slot_tools
from tests.support.real_nodes import local_cluster, metric, needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, Gate, is_alive, wait_until

pytestmark = needs_nodes


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with local_cluster(adapter=slot_tools, workers=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(node: LocalCluster) -> Iterator[Client]:
    with node.connect(timeout_s=WAIT_S) as client:
        yield client


@contextlib.contextmanager
def pool(client: Client, name: str, **settings: Any) -> Iterator[None]:
    """Another pool, by default with the same tools."""
    folder = str(Path(__file__).parents[2])
    definition = {"adapter": slot_tools.__name__, "size": 1, "python": sys.executable, "cwd": folder}
    client.put_pool(name, definition | settings)
    try:
        yield
    finally:
        client.remove_pool(name)
        wait_until(lambda: all(worker.pool != name for worker in client.workers()))


def wait_for_workers(client: Client, pool: str, count: int) -> None:
    wait_until(lambda: [it.state for it in client.workers() if it.pool == pool] == ["ready"] * count)


def wait_for_busy(client: Client, pool: str, count: int) -> None:
    wait_until(lambda: sum(it.running for it in client.workers() if it.pool == pool) == count)


def states(jobs: list[Job]) -> list[str]:
    return [job.status().state for job in jobs]


def test_jobs_leave_a_slot_to_calls(client: Client, gate: Gate) -> None:
    jobs = [client.submit("hold", gate=gate.path) for _ in range(3)]
    wait_for_busy(client, "default", 1)
    for _ in range(5):
        assert client.call("hold", options=CallOptions(wait=False)).value
    assert states(jobs) == ["running", "ready", "ready"]
    assert "slots_for_calls" in jobs[1].status().reason
    gate.open()
    assert all(job.result(WAIT_S) for job in jobs)


def test_jobs_can_have_all_slots(client: Client, gate: Gate) -> None:
    with pool(client, "batch", size=2, slots_for_calls=0):
        jobs = [client.submit("hold", pool="batch", gate=gate.path) for _ in range(3)]
        wait_for_busy(client, "batch", 2)
        assert states(jobs) == ["running", "running", "ready"]
        gate.open()
        assert all(job.result(WAIT_S) for job in jobs)


def test_a_backlog_fills_a_large_pool_but_leaves_room_for_others(node, client: Client, gate: Gate) -> None:
    with pool(client, "large", slots=40, concurrency="thread"):
        wait_for_workers(client, "large", 1)
        session = client.create_session("backlog")
        batch = []
        for _ in range(3):
            with session.transaction() as transaction:
                batch += [transaction.submit("hold", pool="large", gate=gate.path) for _ in range(50)]
        wait_for_busy(client, "large", 37)
        assert session.submit("count", pool="large").result(WAIT_S) == 1
        assert states(batch).count("running") == 37
        assert "a backlog leaves to other work" in batch[-1].status().reason
        wait_until(lambda: metric(node, "snakepit_jobs_delayed", 'tool="hold",reason="reserve"') == 113)
        other = session.with_options(principal="bob").submit("hold", pool="large", gate=gate.path)
        wait_for_busy(client, "large", 38)
        assert states([other]) == ["running"]
        gate.open()
        assert all(job.result(WAIT_S) for job in batch)


def test_a_job_waits_behind_calls_without_their_time_limits(client: Client, gate: Gate) -> None:
    options = CallOptions(pool="single", timeout_s=FOREVER_S, wait=False)
    with pool(client, "single", queue_timeout_ms=50), ThreadPoolExecutor() as threads:
        wait_for_workers(client, "single", 1)
        call = threads.submit(client.call, "hold", options=options, gate=gate.path)
        try:
            wait_for_busy(client, "single", 1)
            job = client.submit("hold", pool="single")
            # The node claims it only if it has not yet noticed the call.
            wait_until(lambda: job.status().state == "running" or "busy" in job.status().reason)
            with pytest.raises(errors.Exhausted):
                client.call("hold", options=options)
        finally:
            gate.open()
        assert job.result(WAIT_S) == call.result().value
        assert job.status().attempt == 1


def test_a_running_job_outlasts_the_restart_of_its_worker(client: Client, gate: Gate) -> None:
    with pool(client, "rolling", drain_timeout_ms=0):
        job = client.submit("hold", pool="rolling", gate=gate.path)
        wait_for_busy(client, "rolling", 1)
        [old] = [worker.pid for worker in client.workers() if worker.pool == "rolling"]
        client.control_workers("restart", pool="rolling")
        wait_until(lambda: client.call("hold", pool="rolling").value != old)
        later = client.submit("hold", pool="rolling")
        gate.open()
        assert (job.result(WAIT_S), job.status().attempt) == (old, 1)
        assert later.result(WAIT_S) != old
        wait_until(lambda: not is_alive(old))


def test_a_pool_with_strict_affinity_refuses_jobs(client: Client) -> None:
    with pool(client, "strict", affinity="strict_queue"):
        wait_for_workers(client, "strict", 1)
        with pytest.raises(errors.Refused, match="strict affinity"):
            client.submit("hold", pool="strict")


def test_an_adapter_that_accepts_any_name_gets_only_other_tools(client: Client) -> None:
    with pool(client, "any", adapter="tests.support.adapters.AsyncPlain"):
        wait_for_workers(client, "any", 1)
        assert client.submit("anything", x=1).result(WAIT_S) == ["anything", {"x": 1}]
        assert all(isinstance(client.submit("hold").result(WAIT_S), int) for _ in range(5))


def test_an_offer_does_not_take_the_jobs_of_a_pool(node: LocalCluster, client: Client, gate: Gate) -> None:
    def hold() -> str:
        return "offer"

    def extra() -> str:
        return "offer"

    with snakepit.serve([hold, extra], node.endpoints, name="outside"):
        jobs = [client.submit("hold", gate=gate.path), client.submit("hold")]
        assert client.submit("extra").result(WAIT_S) == "offer"
        assert client.submit("hold", pool="outside").result(WAIT_S) == "offer"
        gate.open()
        assert all(isinstance(job.result(WAIT_S), int) for job in jobs)


def test_a_call_with_a_key_becomes_a_job_when_its_pool_has_started(client: Client, gate: Gate) -> None:
    session = client.create_session("late")
    options = CallOptions(pool="late", idempotency_key="once")
    settings = {"env": {"START_GATE": gate.path}, "queue_timeout_ms": int(WAIT_S * 1000)}
    with pool(client, "late", **settings), ThreadPoolExecutor() as threads:
        wait_until(lambda: any(worker.pool == "late" for worker in client.workers()))
        call = threads.submit(client.call, "count", session, options=options)
        try:
            wait_until(lambda: list(client.log(session=session, events=["CallStarted"])))
        finally:
            gate.open()
        assert call.result().value == client.call("count", session, options=options).value == 1
    assert [job.state for job in client.jobs(session=session)] == ["succeeded"]


def test_a_durable_tool_answers_a_repeated_key_as_other_tools_do(client: Client) -> None:
    session = client.create_session("repeated")
    options = CallOptions(idempotency_key="once")
    with ThreadPoolExecutor() as threads:
        results = list(threads.map(lambda _: client.call("count", session, options=options), range(4)))
    assert sorted((it.value, it.recorded) for it in results) == [(1, False), *[(1, True)] * 3]
    with pytest.raises(errors.Invalid, match="idempotency key"):
        client.call("count", session, options=options, other=1)


@pytest.mark.parametrize(("number", "then", "cause"), [(9, "hold", "maximum"), (2, "nope", "no tool")])
def test_a_job_whose_end_is_refused_fails_without_changes(
    client: Client, number: int, then: str, cause: str
) -> None:
    session = client.create_session(f"refused-{number}")
    session.register("number", 1, constraints={"max": 5})
    job = session.submit("change_and_submit", number=number, then=then)
    with pytest.raises(errors.ToolError, match=cause):
        job.result(WAIT_S)
    assert cause not in job.status().reason
    assert (session["number"], len(list(client.jobs(session=session)))) == (1, 1)


def test_metrics_count_open_and_ended_jobs(node: LocalCluster, client: Client, gate: Gate) -> None:
    def counts(name: str, label: str, *values: str) -> list[float]:
        return [metric(node, name, f'tool="measured",{label}="{value}"') for value in values]

    def open_jobs() -> list[float]:
        return counts("snakepit_jobs", "state", "waiting", "ready", "running")

    starts = metric(node, "snakepit_job_wait_seconds_count")
    client.submit("measured", gate=gate.path)
    client.submit("measured")
    client.submit("measured", fails=True)
    timers = [client.submit("measured", delay_s=FOREVER_S) for _ in range(3)]
    wait_until(lambda: open_jobs() == [3, 2, 1])
    gate.open()
    assert all(timer.cancel() for timer in timers)
    wait_until(lambda: open_jobs() == [0, 0, 0])
    outcomes = ("succeeded", "failed", "cancelled")
    wait_until(lambda: counts("snakepit_jobs_ended_total", "outcome", *outcomes) == [2, 1, 3])
    assert metric(node, "snakepit_job_wait_seconds_count") == starts + 3


def test_a_job_without_a_worker_shows_as_the_alert_expects(node: LocalCluster, client: Client) -> None:
    job = client.submit("missing", pool="nowhere")
    wait_until(lambda: metric(node, "snakepit_jobs", 'tool="missing",state="ready"') == 1)
    assert metric(node, "snakepit_jobs", 'tool="missing"') == 1
    wait_until(lambda: metric(node, "snakepit_jobs_delayed", 'tool="missing",reason="no_worker"') == 1)
    assert "there is no pool nowhere" in job.status().reason
    assert job.cancel()


def test_jobs_without_their_key_hold_up_no_others(tmp_path: Path) -> None:
    cluster = local_cluster(adapter=slot_tools, workers=1, dir=tmp_path)
    with cluster, cluster.connect() as client:
        client.pause_jobs()
        sealed = client.create_session("sealed:ann", subject="ann")
        blocked = [sealed.submit("hold").id for _ in range(20)]
        other = client.submit("hold").id
    [keys] = tmp_path.rglob("keys")
    shutil.rmtree(keys)
    with cluster, cluster.connect() as client:
        client.resume_jobs()
        assert client.job(other).result(WAIT_S)
        wait_until(lambda: sorted(job.id for job in client.jobs(state="waiting")) == sorted(blocked))
