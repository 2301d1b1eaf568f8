"""Mistakes with jobs show early, and name their cause. A node and `snakepit.testing` say the same."""

from __future__ import annotations

import contextlib
import pickle
import queue
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import numpy as np
import pytest

import snakepit
from snakepit import LocalCluster, errors, testing, tool
from snakepit._proto.session_v1_pb2 import CommitRequest, Submit
from snakepit._testing._arguments import OPTIONS
from tests.client import submit_tools
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until


@pytest.fixture(scope="module")
def local() -> Iterator[LocalCluster]:
    with local_cluster(adapter=submit_tools, workers=1) as local:
        yield local


@pytest.fixture(params=["memory", pytest.param("node", marks=needs_nodes)])
def client(request: pytest.FixtureRequest) -> Iterator[Any]:
    if request.param == "memory":
        client: Any = testing.connect(submit_tools)
    else:
        client = snakepit.connect(request.getfixturevalue("local").endpoints)
    with client:
        yield client


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(f"s-{uuid.uuid4()}")


def test_unknown_arguments_are_refused_with_the_right_name(session: Any) -> None:
    hints = {
        **{
            wrong: f"did you mean the option {option}?"
            for option, aliases in OPTIONS.items()
            for wrong in (option, *aliases.split())
        },
        "retires": "did you mean the option retries?",
        "regoin": "did you mean the parameter region?",
        "serial": "give serial to @durable, not to the submit",
        "colour": "its parameters are data, region",
        "session": "its parameters are data, region",
    }
    for wrong, hint in hints.items():
        with pytest.raises(errors.Invalid, match=f"tool fetch has no parameter {wrong}, so no job") as raised:
            session.submit_with("fetch", {"region": "eu", wrong: "secret"})
        assert (raised.value.hint, raised.value.maybe_done) == (hint, False)
        assert "secret" not in str(raised.value)
    with pytest.raises(errors.Invalid, match="it takes no arguments"):
        session.submit("nothing", colour=np.zeros(50_000))
    with pytest.raises(errors.Invalid, match="tool fetch needs an argument for region"):
        session.submit("fetch")
    assert list(session.jobs()) == []


def test_a_submit_without_a_needed_session_is_refused(client: Any) -> None:
    with pytest.raises(errors.Invalid, match="tool fetch needs a session, so no job"):
        client.submit("fetch", job_name="alone", region="eu")
    with pytest.raises(errors.NotFound):
        client.job("alone").status()


def test_open_stands_for_its_three_states(session: Any) -> None:
    session.submit("nothing").result(WAIT_S)
    later = session.submit("nothing", delay_s=3600)
    assert [job.name for job in session.jobs(state="open")] == [later.name]
    assert len(list(session.jobs(state=["open", "succeeded"]))) == 2


def test_a_wrong_submit_refuses_the_changes_of_its_transaction(client: Any, session: Any) -> None:
    for request in (
        lambda: session.transact(submit_tools.plan),
        lambda: client.call("plan", session),
        lambda: session.submit("plan", retries=3).result(WAIT_S),
    ):
        with pytest.raises(errors.SnakepitError, match="has no parameter regoin"):
            request()
    assert ([(job.tool, job.attempt) for job in session.jobs()], session.names()) == ([("plan", 1)], [])


def test_arguments_that_a_tool_can_take_pass(session: Any) -> None:
    assert session.submit("fetch", region="eu", data=np.zeros(50_000), retries=1).result(WAIT_S) == "eu"
    assert session.submit_with("http", {"retries": 2}).result(WAIT_S) == 2
    assert session.submit("anything", countdown=1).result(WAIT_S) == ["countdown"]
    assert session.submit("query", text="q", verbose=True).result(WAIT_S) == "db: q"


def test_calls_and_submits_with_a_pool_fail_in_the_tool(client: Any, session: Any) -> None:
    with pytest.raises(errors.ToolError, match=r"^TypeError: .*regoin"):
        client.call("fetch", session, regoin="eu")
    job = session.submit("fetch", pool="default", regoin="eu")
    with pytest.raises(errors.ToolError, match=r"TypeError: .*regoin"):
        job.result(WAIT_S)


@needs_nodes
def test_one_version_of_a_tool_is_enough(local: LocalCluster, tmp_path: Path) -> None:
    with snakepit.connect(local.endpoints) as client, contextlib.ExitStack() as stack:
        for name in "ab":
            (folder := tmp_path / name).mkdir()
            code = f"import snakepit\n@snakepit.tool\ndef versioned({name}: int) -> None: ..."
            (folder / "app.py").write_text(code)
            client.put_pool(name, {"adapter": "app", "size": 1, "python": sys.executable, "cwd": str(folder)})
            stack.callback(client.remove_pool, name)
        wait_until(lambda: {"a", "b"} <= {it.pool for it in client.workers() if it.state == "ready"})
        for name in "ab":
            assert client.submit_with("versioned", {name: 1}, delay_s=3600).cancel()
        with pytest.raises(errors.Invalid, match="has no parameter"):
            client.submit("versioned", a=1, b=1)


@needs_nodes
def test_a_repeated_submit_gets_its_answer_after_its_tool_has_changed(local: LocalCluster) -> None:
    @tool(name="deployed")
    def old() -> None: ...

    @tool(name="deployed")
    def new(added: int) -> None: ...

    def submit(request_id: str, name: str) -> str:
        request = CommitRequest(submits=[Submit(name=name, tool="deployed", delay_ms=3_600_000)])
        with grpc.insecure_channel(local.endpoints[0]) as channel:
            send = channel.unary_unary("/snakepit.session.v1.Jobs/CommitJobs")
            try:
                send(request.SerializeToString(), WAIT_S, [("x-snakepit-request-id", request_id)])
            except grpc.RpcError as error:
                return str(error.details())
        return "submitted"

    with snakepit.serve([old], local.endpoints, name="before"):
        assert submit("first", "a") == "submitted"
    with snakepit.serve([new], local.endpoints, name="after"):
        wait_until(lambda: "needs an argument" in submit(uuid.uuid4().hex, "a"))
        assert submit("first", "a") == "submitted"
        assert "already used" in submit("first", "b")
    assert submit("first", "a") == "submitted"


@pytest.mark.parametrize("option", ["job_name", "cron"])
def test_an_empty_setting_submits_nothing(session: Any, option: str) -> None:
    with pytest.raises(errors.Invalid, match=f"{option} is empty"):
        session.submit_with("nothing", {}, **{"job_name": "nightly", option: ""})
    assert list(session.jobs()) == []


def test_the_error_of_a_fan_in_names_the_failed_part(session: Any) -> None:
    parts = [session.submit("fetch", job_name=region, region=region) for region in ("eu", "bad")]
    job = session.submit("merge", job_name="merge", when_ended=parts, names=["eu", "bad"])
    with pytest.raises(errors.ToolError) as raised:
        job.result(WAIT_S)
    text = f"the job {job.id} has failed: the job {parts[1].id} has failed: ConnectionError: down"
    assert str(raised.value) == str(pickle.loads(pickle.dumps(raised.value))) == text
    error = parts[1].status().error
    assert (error.type, error.tool_message, error.job_id) == ("ConnectionError", "down", parts[1].id)


def test_the_status_names_an_awaited_job(session: Any) -> None:
    names = ["north", "south", "west"]
    parts = [session.submit("nothing", job_name=name, delay_s=3600) for name in names]
    job = session.submit("nothing", when_ended=parts)
    for expected, part in zip(names, parts, strict=True):
        assert [name for name in names if name in job.status().reason] == [expected]
        session.submit("nothing", job_name=part.name, replace_job=True, delay_s=3600)
    job.result(WAIT_S)


@needs_nodes
def test_a_plain_tool_that_replaces_its_schedule_cannot_write_afterwards(local: LocalCluster) -> None:
    writes: queue.Queue[str] = queue.Queue()

    @tool
    def reschedule(session: snakepit.Session) -> None:
        session["before"] = True
        try:
            session.submit("nothing", job_name="report", replace_job=True, cron="0 0 29 2 *")
            session["after"] = True
            writes.put("accepted")
        except BaseException:  # The node refuses the write, or stops the tool first.
            writes.put("stopped")
            raise

    with (
        snakepit.connect(local.endpoints) as client,
        snakepit.serve([reschedule], local.endpoints, name="own"),
    ):
        session = client.create_session("rescheduled")
        job = session.submit("reschedule", job_name="report")
        assert writes.get(timeout=WAIT_S) == "stopped"
        assert (job.status().tool, job.status().state, session.names()) == ("nothing", "waiting", ["before"])


def test_only_the_end_of_a_job_passes_its_name_on(session: Any) -> None:
    def poll(name: str, take_name: bool) -> None:
        session.submit(name, job_name="poll", replace_job=True, left=2, take_name=take_name).result(WAIT_S)

    for name, take_name in (("poll", True), ("poll", False), ("poll_atomic", False)):
        with pytest.raises(errors.SnakepitError, match="cannot submit its own name"):
            poll(name, take_name)
    poll("poll_atomic", True)
    assert session["polls"] == [2, 1, 0]


@pytest.mark.parametrize("header", ["0", "Wed, 21 Oct 2015 07:28:00 GMT", ""])
def test_a_pause_can_be_a_header_or_a_timedelta(session: Any, header: str) -> None:
    job = session.submit("throttled", header=header, retries=1, retry_delay_s=600)
    job.result(WAIT_S)
    assert job.status().attempt == 2


def test_a_job_is_no_result(client: Any, session: Any) -> None:
    with pytest.raises(errors.ToolError, match="use its id"):
        client.call("return_job", session)
