"""Requests about jobs to nodes that fail, are busy or are too old."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import snakepit
from snakepit import errors
from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolResponse
from snakepit._values import _encoding
from tests.support import methods

Handle = Callable[[str, Any, grpc.ServicerContext], Any]
DONE = pb.Job(
    session_id="s",
    name="j",
    state="succeeded",
    outcome="ok",
    result=ExecuteToolResponse(success=True, result=_encoding.encode(7)[0]),
)


@pytest.fixture
def connect() -> Iterator[Callable[[Handle], snakepit.Client]]:
    """Connects to a server with this handler."""
    closing: list[Callable[[], Any]] = []

    def connect(handle: Handle) -> snakepit.Client:
        def answer(name: str, request: Any, context: grpc.ServicerContext) -> Any:
            if name == "Status":
                context.abort(grpc.StatusCode.UNIMPLEMENTED, "")
            return handle(name, request, context)

        server = grpc.server(ThreadPoolExecutor(2), handlers=[methods.handlers(answer, lambda *_: ())])
        client = snakepit.connect(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
        server.start()
        closing.extend((client.close, lambda: server.stop(None).wait()))
        return client

    yield connect
    for close in closing:
        close()


def test_a_repeated_submit_has_the_same_name(connect: Any) -> None:
    names = []

    def handle(_: str, request: Any, context: grpc.ServicerContext) -> Any:
        names.append(request.submits[0].name)
        if len(names) != 3:
            code = grpc.StatusCode.UNKNOWN if len(names) < 3 else grpc.StatusCode.INTERNAL
            context.abort(code, "the response is lost")
        return pb.CommitJobsResponse(session_id="jobs:ada")

    client = connect(handle)
    assert client.submit("t").id == f"{names[0]}@jobs:ada"
    assert names == [names[0]] * 3
    with pytest.raises(errors.Unknown) as raised:
        client.submit("t", "s")
    assert raised.value.job_id == f"{names[-1]}@s" != f"{names[0]}@s"


def test_waiting_goes_on_after_failures_and_without_room_to_wait(connect: Any) -> None:
    running = pb.Job(session_id="s", name="j", state="running")
    script = [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED, running, DONE]
    waits = []

    def handle(_: str, request: Any, context: grpc.ServicerContext) -> Any:
        waits.append(request.wait_ms > 0)
        if isinstance(step := script.pop(0), grpc.StatusCode):
            context.abort(step, "not now")
        return step

    assert connect(handle).job("j@s").result() == 7
    assert waits == [True, True, False, True]


@pytest.mark.parametrize(
    ("fields", "kind", "maybe_done", "hint"),
    [
        ({"state": "failed", "outcome": "lost", "attempt": 1}, errors.Lost, True, "do this"),
        ({"state": "failed", "outcome": "deadline", "attempt": 1}, errors.ToolError, True, "do this"),
        ({"state": "failed", "outcome": "refused"}, errors.Refused, False, "do this"),
        ({"state": "cancelled", "attempt": 1, "refusal": "no"}, errors.JobCancelled, True, "do this"),
        ({"state": "succeeded", "refusal": "no", "refusal_kind": "denied"}, errors.Denied, False, "ask"),
    ],
)
def test_an_end_without_a_value_is_an_error(
    connect: Any, fields: dict[str, Any], kind: type, maybe_done: bool, hint: str
) -> None:
    job = connect(lambda *_: pb.Job(session_id="s", name="j", reason="why; hint: do this", **fields)).job(
        "j@s"
    )
    with pytest.raises(errors.SnakepitError) as raised:
        job.result()
    assert type(raised.value) is type(job.status().error) is kind
    assert (raised.value.maybe_done, raised.value.job_id) == (maybe_done, "j@s")
    assert raised.value.hint.startswith(hint)


@pytest.mark.parametrize(
    ("outcome", "kind"), [("lost", errors.Lost), ("deadline", errors.ToolError), ("refused", errors.Refused)]
)
def test_a_waiting_job_has_the_error_of_its_last_run(connect: Any, outcome: str, kind: type) -> None:
    job = pb.Job(session_id="s", name="j", state="waiting", reason="waits for its time", outcome=outcome)
    error = connect(lambda *_: job).job("j@s").status().error
    assert type(error) is kind
    assert "the last attempt of the job j@s" in error.message
    assert job.reason not in error.message
