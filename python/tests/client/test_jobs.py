"""What programs see of jobs, on a real node and in memory, with and without asyncio."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import snakepit
from snakepit import JobOptions, LocalCluster, Session, Transaction, current_job, errors, testing
from tests.client import job_tools
from tests.support import surfaces
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, Gate, wait_until


@pytest.fixture(scope="module")
def local() -> Iterator[LocalCluster]:
    with local_cluster(adapter=job_tools, workers=2) as local:
        yield local


NODE, ASYNC_NODE = (pytest.param(name, marks=needs_nodes) for name in ("node", "async node"))


@pytest.fixture(params=["memory", "async memory", NODE, ASYNC_NODE])
def client(request: pytest.FixtureRequest) -> Iterator[Any]:
    surface = "async" if request.param.startswith("async") else "sync"
    if request.param.endswith("node"):
        yield from surfaces.connect(surface, request.getfixturevalue("local").endpoints, principal="ada")
    else:
        yield from surfaces.connect(surface, job_tools, through=testing, principal="ada")


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(f"s-{uuid.uuid4()}@home")


@pytest.fixture
def memory() -> Iterator[testing.MemoryClient]:
    with testing.connect(job_tools) as client:
        yield client


on_a_node = pytest.mark.parametrize("client", [NODE, ASYNC_NODE], indirect=True)
# Transactions look different with asyncio, so `test_asyncio` has its own.
without_asyncio = pytest.mark.parametrize("client", ["memory", NODE], indirect=True)


def result(client: Any, job: Any) -> Any:
    """The result of a job whose pauses are short."""
    if hasattr(client, "run_jobs"):
        client.run_jobs(advance_s=1)
    return job.result(WAIT_S)


def states(session: Any) -> dict[str, str]:
    return {job.name: job.state for job in session.jobs()}


def test_a_job_has_a_result_that_others_find_by_its_id(client: Any, session: Any) -> None:
    job = session.submit("echo", value={"a": [1, b"x"]})
    assert (job.id, job.session_id) == (f"{job.name}@{session.id}", session.id)
    assert client.job(job.id).result() == session.job(job.name).result(0) == {"a": [1, b"x"]}
    status = job.status()
    assert (status.id, status.tool, status.state, status.attempt) == (job.id, "echo", "succeeded", 1)
    assert (status.value, status.error, status.progress) == ({"a": [1, b"x"]}, None, None)
    assert status.has_ended
    assert status.submitted_at <= status.started_at <= status.ended_at
    assert job.cancel() is False
    with pytest.raises(errors.Refused):
        job.retry()
    assert client.submit("next_day", session.id, day=date(2020, 1, 2)).result() == 3
    # Large arrays travel beside the message.
    array = np.arange(50_000, dtype=np.float32)
    assert np.array_equal(session.submit("echo", value=array).result(), array)


def test_a_tool_knows_its_job_and_its_caller(client: Any, session: Any) -> None:
    job = session.with_options(principal="bob").submit("who")
    seen = job.result()
    assert (seen["session"], seen["job"][:2]) == (session.id, [job.id, 1])
    assert seen["caller"] == job.status().principal == "bob"
    assert abs(seen["job"][2] - time.time()) < FOREVER_S
    assert client.submit_with("who", {}, session, principal="eve").result()["caller"] == "eve"
    assert client.call("who", session).value["job"] is None
    with pytest.raises(errors.ToolError, match="ordinary call") as raised:
        client.call("key")
    assert "@durable" in raised.value.hint


def test_a_job_needs_no_session(client: Any) -> None:
    job = client.submit("who")
    assert job.session_id == "jobs:local"
    assert client.job(job.id).result()["session"] is client.job(job.name).result()["session"] is None
    assert client.submit("echo", when_ended=[job], value=1).result() == 1


def test_unknown_things_are_not_found(client: Any, session: Any) -> None:
    for job in (session.job("nobody"), client.job("nobody")):
        for method in (job.status, job.result, job.cancel, job.retry):
            with pytest.raises(errors.NotFound):
                method()
    with pytest.raises(errors.NotFound):
        session.submit("no_such_tool")
    with pytest.raises(errors.NotFound):
        session.submit("echo", when_ended=["nobody"])
    with pytest.raises(errors.SessionNotFoundError):
        client.submit("echo", "no-such-session")
    assert states(session) == {}


def test_wrong_names_are_invalid(session: Any) -> None:
    for name in ("a@b", "a\n", "é" * 65):
        with pytest.raises(errors.Invalid, match="name of"):
            session.submit("echo", job_name=name)
    with pytest.raises(errors.Invalid, match="name of"):
        session.job("").status()
    assert session.submit("echo", job_name="é/ " * 32, value=1).result() == 1


def test_a_name_submits_once(session: Any) -> None:
    job = session.submit("key", job_name="once")
    key = job.result()
    assert session.submit("key", job_name="once").result() == key
    assert session.submit_with("key", {}, job_name="once").result() == key
    session.submit("echo", job_name="same", value=1)
    for other in ({"retries": 1, "value": 1}, {"value": 2}):
        with pytest.raises(errors.AlreadyExists):
            session.submit("echo", job_name="same", **other)
    assert session.submit("key", job_name="once", replace_job=True).result() != key
    assert session.submit("key").result() != session.submit("key").result()


def test_a_waiting_job_can_be_replaced_cancelled_and_retried(session: Any) -> None:
    session.submit("echo", job_name="save", replace_job=True, delay_s=FOREVER_S, value=1)
    job = session.submit("echo", job_name="save", replace_job=True, delay_s=FOREVER_S, value=2)
    status = job.status()
    assert (status.state, status.attempt, status.error, status.started_at) == ("waiting", 0, None, None)
    assert status.due_at > datetime.now(UTC) + timedelta(seconds=FOREVER_S - WAIT_S)
    with pytest.raises(errors.StillRunning, match="is still waiting") as waited:
        job.result(0.05)
    assert isinstance(waited.value, TimeoutError)
    assert (job.cancel(), job.cancel()) == (True, False)
    with pytest.raises(errors.JobCancelled) as cancelled:
        job.result()
    assert (waited.value.job_id, cancelled.value.job_id, cancelled.value.maybe_done) == (
        job.id,
        job.id,
        False,
    )
    assert job.retry(force=True).result(WAIT_S) == 2
    assert states(session) == {"save": "succeeded"}


def test_a_time_in_the_past_is_now(session: Any) -> None:
    assert session.submit("echo", start_at=datetime(1960, 1, 1, tzinfo=UTC), value=1).result(WAIT_S) == 1
    later = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    assert abs(session.submit("echo", start_at=later).status().due_at - later) < timedelta(seconds=1)


def test_retries_have_the_same_key(client: Any, session: Any) -> None:
    job = session.submit("fail", times=2, retries=1, retry_delay_s=0)
    with pytest.raises(errors.ToolError, match="WishError: wished") as raised:
        job.result(WAIT_S)
    assert "raise WishError" in raised.value.traceback
    status = job.status()
    assert (status.state, status.attempt, status.error.type) == ("failed", 2, "WishError")
    (failed,) = client.jobs(state="failed", session=session)
    assert client.job(failed.id).retry().result(WAIT_S) == 1
    assert session.get("keys") == [session.get("keys")[0]] * 3


def test_a_retry_waits_for_dependencies_that_are_open_again(session: Any) -> None:
    part = session.submit("echo", job_name="part", delay_s=FOREVER_S)
    total = session.submit("collect", when_ended=[part], names=["part"])
    assert total.cancel()
    assert total.retry().status().state == "waiting"
    assert part.cancel()
    assert total.result(WAIT_S) == ["cancelled"]


def test_a_submit_overrides_the_decorator(client: Any, session: Any) -> None:
    assert client.call("stubborn", session, times=2).value == 3
    with pytest.raises(errors.ToolError):
        session.submit("stubborn", times=4, retries=0).result(WAIT_S)
    assert len(session.get("keys")) == 4


def test_an_exception_chooses_whether_and_when_to_retry(client: Any, session: Any) -> None:
    with pytest.raises(errors.ToolError):
        session.submit("fail", times=9, wishes={"retry": False}, retries=5).result(WAIT_S)
    assert len(session.get("keys")) == 1
    job = session.submit("fail", times=2, wishes={"retry_after_s": 0.01}, retries=1, retry_delay_s=FOREVER_S)
    assert result(client, job) == 2


@pytest.mark.parametrize(
    ("tool", "arguments"),
    [("next_day", {}), ("next_day", {"day": "soon"}), ("echo", {"other": 1}), ("unsendable", {})],
)
def test_what_cannot_succeed_is_not_retried(session: Any, tool: str, arguments: dict[str, Any]) -> None:
    # With a pool, the names of the arguments are not checked at the submit.
    job = session.submit(tool, pool="default", retries=5, retry_delay_s=0, **arguments)
    with pytest.raises(errors.ToolError):
        job.result(WAIT_S)
    assert job.status().attempt == 1


def test_the_last_item_of_a_generator_is_the_result(client: Any) -> None:
    assert client.submit("count", to=3).result() == {"at": 3}
    assert client.submit("count", to=0).result() is None
    assert client.submit("count_async", to=3).result() == 3
    assert client.submit("returns_too").result() == "done"
    assert client.call("durable_count", to=3).value == 3
    assert list(client.stream("durable_count", to=3)) == [1, 2, 3]


def test_a_running_generator_shows_its_newest_item(client: Any, gate: Gate) -> None:
    job = client.submit("count", to=1000, gate=gate.path)

    async def watch() -> Any:
        # In memory, the job runs on the thread that waits for it.
        waiting = asyncio.create_task(asyncio.to_thread(job.result))
        try:
            await asyncio.to_thread(wait_until, lambda: job.status().progress == {"at": 1000})
            assert job.status().state == "running"
        finally:
            gate.open()
        return await waiting

    assert asyncio.run(watch()) == {"at": 1000}


def test_a_cancelled_job_cannot_write(session: Any, tmp_path: Path) -> None:
    with pytest.raises(errors.JobCancelled) as raised:
        session.submit("cancel_self", log=str(tmp_path / "tried")).result(WAIT_S)
    assert raised.value.maybe_done
    wait_until((tmp_path / "tried").exists)
    assert not session.exists("late")


def test_a_job_waits_for_the_end_of_others(session: Any) -> None:
    parts = [
        session.submit("echo"),
        session.submit("fail", times=1),
        session.submit("echo", delay_s=FOREVER_S),
    ]
    job = session.submit("collect", when_ended=parts, names=[part.name for part in parts])
    assert job.status().state == "waiting"
    parts[2].cancel()
    assert job.result(WAIT_S) == ["succeeded", "failed", "cancelled"]


def test_a_tool_reads_results_but_does_not_wait(client: Any, session: Any) -> None:
    session.submit("echo", job_name="done", value=5).result()
    assert client.call("wait_for", session, name="done").value == 5
    session.submit("echo", job_name="open", delay_s=FOREVER_S)
    with pytest.raises(errors.ToolError, match="Refused: a tool cannot wait") as raised:
        client.call("wait_for", session, name="open")
    assert "when_ended" in raised.value.hint


@without_asyncio
def test_the_jobs_of_a_transaction_exist_after_its_commit(session: Any) -> None:
    with session.transaction() as transaction:
        first = transaction.submit("echo", value=1)
        second = transaction.submit_with("echo", {"value": 2}, when_ended=[first])
        transaction["x"] = 1
        assert states(session) == {}
        with pytest.raises(errors.Refused, match="not committed"):
            first.status()
    assert (second.result(WAIT_S), first.result(0), session["x"]) == (2, 1, 1)
    with pytest.raises(errors.Refused, match="has ended"):
        transaction.submit("echo")


@without_asyncio
def test_a_transaction_writes_jobs_and_changes_or_neither(session: Any) -> None:
    def change(transaction: Transaction, tool: str, value: Any) -> None:
        transaction.submit("echo")
        transaction["n"] = value
        transaction.submit(tool)

    session.register("n", 0, "integer")
    with pytest.raises(errors.NotFound):
        session.transact(change, "no_such_tool", 1)
    with pytest.raises(errors.Invalid):
        session.transact(change, "echo", "text")
    with pytest.raises(errors.Conflict), session.transaction() as transaction:  # noqa: PT012
        transaction.submit("echo", value=transaction["n"])
        session["n"] = 5
    assert (states(session), session["n"]) == ({}, 5)


def test_an_atomic_tool_submits_with_its_changes(client: Any, session: Any) -> None:
    with pytest.raises(errors.ToolError, match="after the submit"):
        client.call("place", session, fails=True)
    with pytest.raises(errors.SnakepitError, match="no_such_tool"):
        client.call("place", session, then="no_such_tool")
    with pytest.raises(errors.SnakepitError, match="no_such_tool"):
        session.submit("place", job_name="bad", then="no_such_tool").result(WAIT_S)
    assert (states(session), session.get("placed")) == ({"bad": "failed"}, None)
    assert session.job(client.call("place", session).value).result(WAIT_S) == "next"
    assert session.job(session.submit("place").result(WAIT_S)).result(WAIT_S) == "next"
    assert session.get("placed") == 2
    session.put("x", 7)
    assert session.job(client.call("place_async", session).value).result(WAIT_S) == 7


def test_a_run_that_conflicts_leaves_no_job(client: Any, session: Any) -> None:
    name = client.call("place_after_conflict", session).value
    assert session.job(name).result(WAIT_S) == 1
    assert states(session) == {name: "succeeded"}


def test_serial_jobs_keep_their_turn_between_attempts(client: Any, session: Any) -> None:
    session.submit("turn", text="a", fails_once=True)
    assert result(client, session.submit("turn", text="b")) == 2
    assert client.call("turn", session, text="c").value == 3
    assert session.get("chat") == ["a", "b", "c"]


def test_a_key_makes_one_job_of_two_calls(client: Any, session: Any) -> None:
    calls = [
        client.call("turn", session, text="a", idempotency_key="k", timeout_s=WAIT_S + n) for n in (0, 1)
    ]
    assert [(call.value, call.recorded) for call in calls] == [(1, False), (1, True)]
    with pytest.raises(errors.Invalid, match="key"):
        client.call("turn", session, text="b", idempotency_key="k")
    with pytest.raises(errors.ToolError) as raised:
        client.call("stubborn", session, times=9)
    assert client.job(raised.value.job_id).status().state == "failed"


def test_parameters_with_the_names_of_options(session: Any) -> None:
    assert session.submit("with_option_names", principal="p").result() == [-1, "", "p"]
    assert session.submit("with_option_names", options=JobOptions(retries=1), retries=7).result()[0] == 7
    assert session.submit_with("with_option_names", {"options": "o"}, retries=2).result() == [-1, "o", ""]


def test_lists_select_jobs(client: Any, session: Any) -> None:
    session.submit("key", job_name="a").result()
    for name in "bcd":
        session.submit("echo", job_name=name, delay_s=FOREVER_S)
    assert [job.name for job in session.jobs(page_size=2)] == ["b", "c", "d", "a"]
    assert [job.name for job in session.jobs(tool="key")] == ["a"]
    assert [job.name for job in session.jobs(state=["succeeded", "failed"])] == ["a"]
    assert f"c@{session.id}" in [job.id for job in client.jobs(state="waiting")]
    assert session.delete_session()
    assert session.id not in [job.session_id for job in client.jobs()]


def test_paused_jobs_do_not_start(client: Any, session: Any) -> None:
    client.pause_jobs()
    try:
        job = session.submit("echo", value=1)
        with pytest.raises(errors.StillRunning, match="pause"):
            job.result(0.05)
        assert client.call("echo", value=2).value == 2
    finally:
        client.resume_jobs()
    assert job.result(WAIT_S) == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"delay_s": "30"}, "delay_s is a str"),
        ({"delay_s": timedelta(seconds=-5)}, "delay_s is -5"),
        ({"delay_s": -1}, "delay_s is -1"),
        ({"delay_s": float("nan")}, "delay_s is nan"),
        ({"timeout_s": 0}, "timeout_s is 0; pass a number of seconds above 0"),
        ({"retries": 1.5}, "retries is 1.5; pass a non-negative integer"),
        ({"start_at": datetime(2030, 1, 1)}, "no time zone"),
        ({"delay_s": 1, "start_at": datetime(2030, 1, 1, tzinfo=UTC)}, "only one of"),
        ({"cron": "* * * * *"}, "cron needs a job_name"),
        ({"cron": "", "job_name": "nightly"}, "cron is empty"),
        ({"job_name": ""}, "job_name is empty"),
        ({"replace_job": True}, "replace_job needs a job_name"),
        ({"job_name": 7}, "job_name must be a str, not int"),
        ({"when_ended": ["a@other"]}, "another session"),
        ({"when_ended": [1]}, "when_ended must be a Job or str, not int"),
        ({"options": {}}, "options must be a JobOptions, not dict"),
    ],
)
def test_wrong_options_are_refused_before_a_request(options: dict[str, Any], message: str) -> None:
    with pytest.raises(errors.Invalid) as raised:
        Transaction().submit("echo", **options)
    assert message in str(raised.value)


def test_wrong_tools_ids_and_states_say_what_is_allowed(memory: Any) -> None:
    with pytest.raises(errors.Invalid, match=r'not function; pass its name, as in submit\("echo"\)'):
        memory.submit_with(job_tools.echo, {})
    with pytest.raises(errors.Invalid, match=r"must be a str, not Job; give job\.id"):
        memory.job(memory.submit("echo"))
    with pytest.raises(errors.Invalid, match="use one of waiting, ready, running"):
        list(memory.jobs(state="pending"))


def test_variables_and_attributes_keep_the_names_of_the_new_methods(memory: Any) -> None:
    session = memory.create_session("s")
    session.v.submit, session.v.job, session["jobs"] = 1, 2, 3
    assert (session.v.submit, session["job"], session.v.jobs) == (1, 2, 3)
    memory.job = memory.jobs = memory.submit_with = None
    assert memory.submit("echo", value=1).result() == memory.call("echo", value=1).value == 1


@pytest.mark.parametrize("where", ["memory", NODE])
def test_asyncio(where: str, request: pytest.FixtureRequest) -> None:
    is_memory = where == "memory"
    endpoints = None if is_memory else request.getfixturevalue("local").endpoints

    async def main() -> None:
        async with (
            testing.connect_async(job_tools) if is_memory else snakepit.connect_async(endpoints) as client
        ):
            session = await client.create_session(f"s-{uuid.uuid4()}")
            jobs = [await session.submit("echo", value=1), await client.submit("count_async", session, to=2)]
            async with session.transaction() as transaction:
                jobs.append(transaction.submit("echo", value=3))
            assert await asyncio.gather(*(client.job(job.id).result() for job in jobs)) == [1, 2, 3]
            late = await session.submit("echo", delay_s=FOREVER_S)
            assert await late.cancel()
            assert [job.name async for job in session.jobs(state="cancelled")] == [late.name]
            await late.retry()
            if isinstance(client, testing.AsyncMemoryClient):
                assert await client.run_jobs() == 1
            assert await late.result() is None
            assert (await late.status()).state == "succeeded"

    asyncio.run(main())


# --- only on a node ---


@on_a_node
def test_a_time_limit_stops_a_generator(session: Any, tmp_path: Path) -> None:
    job = session.submit("endless", closed=str(tmp_path / "closed"), timeout_s=0.2)
    with pytest.raises(errors.ToolError) as raised:
        job.result(WAIT_S)
    assert raised.value.type == "DeadlineExceeded"


@on_a_node
def test_errors_of_durable_calls_name_the_job(transport: str, client: Any) -> None:
    session = client.create_session(f"größe-{uuid.uuid4()}")
    client.pause_jobs()

    async def call_and_cancel() -> None:
        call = asyncio.create_task(asyncio.to_thread(client.call, "turn", session, text="a"))
        await asyncio.to_thread(wait_until, lambda: states(session))
        session.job(*states(session)).cancel()
        await call

    try:
        with pytest.raises(errors.JobCancelled) as raised:
            asyncio.run(call_and_cancel())
    finally:
        client.resume_jobs()
    assert raised.value.job_id == session.job(*states(session)).id


@on_a_node
def test_the_log_and_the_history_lead_to_the_job(client: Any, session: Any) -> None:
    job = session.submit("turn", text="a")
    job.result()
    events = {event.kind: event for event in client.log(session=session)}
    for kind in ("JobSubmitted", "JobStarted", "JobEnded"):
        assert events[kind].fields["name"] == job.name
    assert events["JobSubmitted"].fields["options"]["retries"] is None
    cause = next(session.history("chat")).cause
    assert (cause.call_id, cause.principal) == (job.status().call_id, "ada")
    assert events["JobStarted"].fields["call_id"] == cause.call_id


@on_a_node
def test_a_cron_job_waits_for_its_next_time(session: Any) -> None:
    def submit(cron: str) -> Any:
        return session.submit("echo", job_name="yearly", replace_job=True, cron=cron).status()

    month = (datetime.now(UTC).month + 5) % 12 + 1
    first = submit(f"30 7 15 {month} * Asia/Kolkata")
    assert (first.state, first.error, first.due_at.timetuple()[1:5]) == ("waiting", None, (month, 15, 2, 0))
    assert submit(first.cron) == first
    with pytest.raises(errors.Invalid, match="Europe/Atlantis is not a known time zone"):
        submit("30 2 * * * Europe/Atlantis")
    with pytest.raises(errors.Refused, match="runs until it is cancelled"):
        session.job("yearly").result()
    assert session.job("yearly").cancel()


@needs_nodes
def test_an_offer_runs_jobs_and_submits_them(local: LocalCluster) -> None:
    def offered(session: Session) -> Iterator[str]:
        yield session.submit("echo", value=current_job().attempt).name

    with snakepit.connect(local.endpoints) as client:
        session = client.create_session(f"s-{uuid.uuid4()}")
        job = session.submit("offered", pool="late")
        assert job.status().reason.startswith("there is no pool late, only default; hint: ")
        elsewhere = client.submit("offered", pool="default")
        assert "no worker of pool default offers offered" in elsewhere.status().reason
        assert elsewhere.cancel()
        with snakepit.serve([offered], local.endpoints, name="late"):
            assert session.job(job.result(WAIT_S)).result(WAIT_S) == 1


# --- only in memory ---


def test_the_clock_moves_only_on_request(memory: testing.MemoryClient) -> None:
    session = memory.create_session("s")
    late = session.submit("echo", delay_s=3 * 86400)
    job = session.submit("fail", times=3, retries=3)
    with pytest.raises(errors.StillRunning) as raised:
        job.result()
    assert "run_jobs" in raised.value.hint
    assert job.status().error is not None
    # The pauses are 1, 2 and 4 s.
    assert [memory.run_jobs(advance_s=seconds) for seconds in (0.999, 5, 1.001, 86400)] == [0, 2, 1, 0]
    assert (job.result(), late.status().state) == (4, "waiting")
    assert memory.run_jobs(advance_s=2 * 86400) == 1


def test_memory_has_no_cron(memory: testing.MemoryClient) -> None:
    with pytest.raises(errors.Refused, match="LocalCluster"):
        memory.submit("echo", job_name="nightly", cron="30 2 * * *")
