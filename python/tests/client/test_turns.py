"""Stopping jobs, their arguments, and watches that include them."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from snakepit import LocalCluster, errors, testing, until_stopped
from snakepit._client._ops.watches import JobsWatchState
from snakepit._client._scope import Scope
from snakepit._proto import session_v1_pb2 as pb
from snakepit._running import StopRequest
from snakepit._tools._until_stopped import _read_async
from tests.api.client import Api
from tests.client import turn_tools
from tests.support import surfaces
from tests.support.mcp_node import snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, wait_until

NODE, ASYNC_NODE = (pytest.param(name, marks=needs_nodes) for name in ("node", "async node"))
on_a_node = pytest.mark.parametrize("client", [NODE], indirect=True)
on_both_clients = pytest.mark.parametrize("client", [NODE, ASYNC_NODE], indirect=True)


def put_pool(client: Any, name: str, grace_s: float) -> None:
    place = {"python": sys.executable, "cwd": str(Path(__file__).parents[2])}
    settings = {"adapter": turn_tools.__name__, "size": 1, "cancel_grace_ms": int(grace_s * 1000)}
    client.put_pool(name, place | settings)


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    key = str(tmp_path_factory.mktemp("turns") / "node.key")
    snakepit("cluster", "keygen", key)
    with local_cluster(environment={"SNAKEPIT_NODE__KEY": key}) as local, local.connect() as client:
        put_pool(client, "patient", WAIT_S)
        wait_until(lambda: any(tool.name == "say" for tool in client.tools()))
        yield local


@pytest.fixture(params=["memory", NODE, ASYNC_NODE])
def client(request: pytest.FixtureRequest) -> Iterator[Any]:
    surface = "async" if request.param.startswith("async") else "sync"
    if request.param.endswith("node"):
        yield from surfaces.connect(surface, request.getfixturevalue("local").endpoints)
    else:
        yield from surfaces.connect(surface, turn_tools, through=testing)


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(f"s-{uuid.uuid4().hex}")


def stopped(session: Any, folder: Path, tool: str, *, edit: bool = False, **arguments: Any) -> Any:
    """The status of a job that was stopped while its model was silent."""
    job = session.submit(tool, folder=str(folder), **arguments)
    with ThreadPoolExecutor() as threads:
        # In memory, this runs the job.
        threads.submit(job.result, WAIT_S)
        try:
            wait_until((folder / "waits").exists)
            if edit:
                session.append("chat", "edited")
        finally:
            assert job.stop()
    assert not job.stop()
    status = job.status()
    assert status.stopped
    return status


@pytest.mark.parametrize(("tool", "tokens"), [("answer", "ab"), ("answer", ""), ("answer_sync", "ab")])
def test_a_stopped_turn_is_committed(session: Any, tmp_path: Path, tool: str, tokens: str) -> None:
    status = stopped(session, tmp_path, tool, tokens=tokens)
    assert (status.state, status.value, status.reason) == ("succeeded", tokens, "it was stopped")
    assert session.get("chat") == ["question", tokens]
    wait_until((tmp_path / "closed").exists)


def test_a_generator_goes_on_after_its_stop(session: Any, tmp_path: Path) -> None:
    assert stopped(session, tmp_path, "speak").value.endswith("the end")


def test_a_stopped_turn_is_not_retried(session: Any, tmp_path: Path) -> None:
    status = stopped(session, tmp_path, "answer", then="raise")
    assert (status.state, (tmp_path / "runs").read_text()) == ("failed", "x")
    assert "after the stop" in str(status.error)


def test_a_stopped_turn_does_not_run_again_after_a_conflict(session: Any, tmp_path: Path) -> None:
    status = stopped(session, tmp_path, "answer", edit=True)
    assert (status.state, (tmp_path / "runs").read_text()) == ("cancelled", "x")
    assert session.get("chat") == ["edited"]


@on_a_node
def test_a_stopped_turn_does_not_run_again_after_a_crash(session: Any, tmp_path: Path) -> None:
    status = stopped(session, tmp_path, "answer", then="crash")
    assert (status.state, (tmp_path / "runs").read_text()) == ("cancelled", "x")
    assert "it was stopped, so it does not start again" in status.reason
    assert session.submit("say", text="next", pool="patient").result(WAIT_S) == "next"


@on_a_node
def test_a_tool_that_ignores_the_stop_is_cancelled(client: Any, session: Any, tmp_path: Path) -> None:
    # After the cancellation, the worker has the same time again before it is killed.
    put_pool(client, "hasty", 2)
    status = stopped(session, tmp_path, "deaf", pool="hasty")
    assert (status.state, status.attempt) == ("cancelled", 1)
    assert "did not return within 2s" in status.reason
    wait_until((tmp_path / "closed").exists)
    client.remove_pool("hasty")
    wait_until(lambda: all(worker.pool != "hasty" for worker in client.workers()))


def test_a_job_that_has_not_started_is_cancelled(session: Any) -> None:
    job = session.submit("say", text="later", delay_s=3600)
    assert job.stop()
    with pytest.raises(errors.JobCancelled, match="it was stopped"):
        job.result()
    with pytest.raises(errors.NotFound):
        session.job("unknown").stop()


def test_outside_a_job_any_stream_is_read_and_closed() -> None:
    closed = []

    class Both:
        def __iter__(self) -> Iterator[int]:
            yield 1

        async def __aiter__(self) -> Any:
            yield 2
            raise TimeoutError("of the provider")

        def close(self) -> None:
            closed.append(True)

    async def request() -> Both:
        return Both()

    async def read(stream: Any) -> None:
        items = until_stopped(stream)
        assert await anext(items) == 2
        with pytest.raises(TimeoutError, match="of the provider"):
            await anext(items)

    assert list(until_stopped(Both())) == [1]
    asyncio.run(read(Both()))
    asyncio.run(read(request()))
    assert len(closed) == 3


@pytest.mark.parametrize("cancel", ["never", "before", "after"])
def test_a_stop_hides_only_its_own_cancellation(cancel: str) -> None:
    is_also_cancelled = cancel != "never"

    async def model() -> Any:
        yield "token"
        await asyncio.Event().wait()

    async def read(request: StopRequest) -> list[str]:
        return [token async for token in _read_async(model(), request)]

    async def main() -> None:
        task = asyncio.create_task(read(request := StopRequest()))
        await asyncio.sleep(0)
        request.set()
        if cancel == "before":
            task.cancel()
        elif cancel == "after":
            asyncio.get_running_loop().call_soon(task.cancel)
        await asyncio.wait([task])
        assert (task.cancelled(), task.cancelling()) == (is_also_cancelled, is_also_cancelled)
        assert is_also_cancelled or task.result() == ["token"]

    asyncio.run(main())


def test_a_status_has_its_arguments_on_request(session: Any) -> None:
    jobs = [session.submit("say", job_name=name, text=name.encode(), delay_s=3600) for name in "ba"]
    assert jobs[0].status().arguments is None
    assert jobs[0].status(arguments=True).arguments == {"text": b"b"}
    assert [job.arguments for job in session.jobs()] == [None, None]
    listed = sorted(session.jobs(arguments=True), key=lambda job: job.position)
    assert [job.arguments for job in listed] == [{"text": b"b"}, {"text": b"a"}]


@on_a_node
def test_large_arguments_shorten_the_pages(local: LocalCluster, session: Any) -> None:
    jobs = [session.submit("say", job_name=name, text=name * 900_000, delay_s=3600) for name in "abcde"]
    jobs[0].cancel()
    assert len(Api.of(local)("GET jobs", session=session.id, arguments=True)["items"]) == 2
    assert "".join(job.arguments["text"][0] for job in session.jobs(arguments=True)) == "bcdea"


def until(watch: Any, name: str, state: str) -> list[Any]:
    updates = [next(watch)]
    while not (updates[-1].name == name and updates[-1].job.state == state):
        updates.append(next(watch))
    return updates


def story(updates: list[Any]) -> list[str]:
    """What has happened, without the queueing that depends on timing."""
    lines = [f"{it.name} {it.job.state}" if it.job else it.name for it in updates]
    return [line for line in lines if not line.endswith(("ready", "waiting"))]


@on_both_clients
def test_a_watch_follows_a_conversation_and_resumes_anywhere(session: Any, tmp_path: Path) -> None:
    with session.watch("chat", jobs=True) as watch, session.watch() as plain:
        session.submit("say", job_name="c", text="one", folder=str(tmp_path))
        session.submit("say", job_name="b", text="fail")
        session.submit("say", job_name="a", text="two")
        updates = until(watch, "a", "waiting")
        assert updates[-1].job.arguments == {"text": "two"}
        assert updates[-1].job.reason == "waits for its turn, which job c has now"
        (tmp_path / "go").touch()
        updates += until(watch, "a", "succeeded")
        assert [next(plain).value[0] for _ in range(2)] == ["one", "one"]
    expected = "c running,chat,c succeeded,b running,b running,b failed,a running,chat,a succeeded"
    assert story(updates) == expected.split(",")
    assert any("its next attempt: the tool has raised" in it.job.reason for it in updates if it.job)
    assert updates[-1].job.value == "two"
    for number, update in enumerate(updates[:-1]):
        with session.watch("chat", jobs=True, after=update.position) as resumed:
            assert story(until(resumed, "a", "succeeded")) == story(updates[number + 1 :])
    session.submit("say", job_name="0", text="later", delay_s=3600)
    with session.watch("chat", jobs=True) as reloaded:
        chat, failed, later = until(reloaded, "0", "waiting")
    assert (chat.value, failed.job.arguments) == (["one", "two"], {"text": "fail"})
    assert isinstance(failed.job.error, errors.ToolError)
    assert (chat.position, failed.position, reloaded.position) == (0, 0, later.position)


@on_a_node
def test_a_watch_shows_a_new_reason_without_an_event(client: Any, session: Any) -> None:
    session.submit("say", job_name="a", text="", pool="absent")
    with session.watch(jobs=True) as watch:
        first = next(watch)
        assert "absent" in first.job.reason
        client.pause_jobs()
        try:
            assert next(watch).job.reason == "jobs are paused"
        finally:
            client.resume_jobs()
    with session.watch(jobs=True, after=first.position) as resumed:
        assert next(resumed).job.reason == first.job.reason


@on_a_node
def test_a_tool_cannot_watch_jobs(client: Any, session: Any) -> None:
    with pytest.raises(errors.ToolError, match="cannot wait for a job"):
        client.call("spy", session)


def test_initial_jobs_of_a_broken_stream_are_dropped() -> None:
    state = JobsWatchState(Scope("s"), (), initial=True, after=None)

    def accept(name: str, position: int) -> list[str]:
        message = pb.WatchUpdate(update={"update_type": "job", "position": position}, job={"name": name})
        return [update.name for update in state.accept(message)]

    assert accept("succeeds meanwhile", 0) == []
    assert state.call().request.include_initial_values
    assert (accept("a", 0), accept("b", 7)) == ([], ["a", "b"])
    assert state.call().request.after_position == 7


@on_a_node
def test_erased_arguments_are_not_shown(client: Any) -> None:
    session = client.create_session("sealed:chat", subject="ann")
    job = session.submit("say", text="secret", delay_s=3600)
    with session.watch(jobs=True) as watch:
        assert next(watch).job.arguments == next(session.jobs(arguments=True)).arguments == {"text": "secret"}
        client.erase_subject("ann")
        assert job.stop()
        assert next(watch).job.arguments is next(session.jobs(arguments=True)).arguments is None


@on_a_node
def test_a_page_follows_and_stops_a_turn(local: LocalCluster, session: Any, tmp_path: Path) -> None:
    ann, bob = (Api.of(local).as_user(local, name) for name in ("ann", "bob"))
    arguments, query = {"folder": str(tmp_path)}, {"session": session.id, "name": "chat", "jobs": True}
    job = ann("POST submit/answer", arguments, session=session.id)
    wait_until((tmp_path / "waits").exists)
    assert ann("GET job", **job, arguments=True)["arguments"] == arguments
    assert "arguments" not in ann("GET job", **job) | bob("GET job", **job, arguments=True)
    assert "arguments" not in bob("GET jobs", session=session.id, arguments=True)["items"][0]
    with ann.follow("GET watch", **query, initial=True) as events:
        running, ready = next(events), next(events)
    assert (running.event, running.data["arguments"], ready.event) == ("job", arguments, "ready")
    stopping = ann.having(idempotency_key="stop")
    assert stopping("POST job/stop", **job) == {"stopped": True}
    assert ann("GET job", **job, wait_ms=30_000)["stopped"]
    assert (stopping("POST job/stop", **job)["stopped"], ann("POST job/stop", **job)["stopped"]) == (
        True,
        False,
    )
    for user in (ann, bob):
        with user.having(last_event_id=ready.id).follow("GET watch", **query) as events:
            _, asked, chat, ended = (next(events).data for _ in range(4))
        assert (asked["state"], asked["stopped"], ended["state"]) == ("running", True, "succeeded")
        assert chat["author"]["call_id"] == asked["call_id"]
        shown = (ended.get("arguments"), ended.get("result"))
        assert shown == ((arguments, "ab") if user is ann else (None, None))


@on_a_node
def test_commands_stop_and_watch_jobs(local: LocalCluster, session: Any) -> None:
    job, where = (
        session.submit("say", text="hi", delay_s=3600),
        ("--endpoints", local.endpoints[0], "-o", "json"),
    )
    command = [os.environ["SNAKEPIT_BIN"], "var", "watch", "-s", session.id, "--jobs", "--initial", *where]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert watch.stdout is not None
            assert json.loads(watch.stdout.readline())["job"]["arguments"] == {"text": "hi"}
            assert json.loads(snakepit("job", "stop", job.id, *where))["stopped"]
            assert json.loads(watch.stdout.readline())["job"]["state"] == "cancelled"
        finally:
            watch.kill()
