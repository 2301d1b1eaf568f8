"""The streams of jobs: in memory, on one node in all APIs, and while nodes fail."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import os
import signal
import uuid
from collections.abc import Iterator
from typing import Any
from unittest import mock

import grpc
import pytest

from snakepit import AsyncToolStream, CallOptions, LocalCluster, StreamEvent, connect, errors, testing
from snakepit._transport import _aio_connections
from snakepit._transport._channels import wants_grpcio
from snakepit._transport._connections import Stream
from snakepit._transport._deferred_call import DeferredCall
from snakepit._transport._http2.aio_stream import StreamCall
from snakepit._transport._http2.failure import Failure
from tests.api.client import Api
from tests.jobs import chat_tools
from tests.jobs.nodes import NODE_TIMEOUT, Nodes, running
from tests.support import surfaces
from tests.support.mcp_node import Mcp, snakepit
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import WAIT_S, Gate


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    key = str(tmp_path_factory.mktemp("streams") / "node.key")
    snakepit("cluster", "keygen", key)
    environment = {"SNAKEPIT_NODE__KEY": key, "SNAKEPIT_JOBS__STREAM_BYTES_MAX": str(4 << 20)}
    with local_cluster(adapter=chat_tools, workers=2, environment=environment) as local:
        yield local


NODE, ASYNC_NODE = (pytest.param(name, marks=needs_nodes) for name in ("node", "async node"))
on_a_node = pytest.mark.parametrize("client", [NODE], indirect=True)


@pytest.fixture(params=["memory", "async memory", NODE, ASYNC_NODE])
def client(request: pytest.FixtureRequest) -> Iterator[Any]:
    surface = "async" if request.param.startswith("async") else "sync"
    if request.param.endswith("node"):
        yield from surfaces.connect(surface, request.getfixturevalue("local").endpoints)
    else:
        yield from surfaces.connect(surface, chat_tools, through=testing)


@pytest.fixture
def session(client: Any) -> Any:
    return client.create_session(f"s-{uuid.uuid4().hex[:8]}")


def shown(events: Any) -> list[Any]:
    return [event.value if event.kind == "item" else event.kind for event in events]


def first_token(stream: Any) -> Iterator[StreamEvent]:
    """Read a turn up to where its model waits."""
    events = iter(stream.events())
    assert shown([next(events), next(events)]) == ["job", "1 "]
    return events


def test_a_turn_streams_to_several_readers_and_commits_once(client: Any, session: Any, gate: Gate) -> None:
    sent = client.stream("answer", session, text=gate.path, idempotency_key="k")
    first_token(sent)
    sent.close()
    job, options = client.job(sent.job_id), CallOptions(idempotency_key="k")
    again = client.stream("answer", session, options=options, text=gate.path)
    events = first_token(again)
    assert (again.job_id, job.status().progress, session.get("chat", [])) == (job.id, "1 ", [])
    gate.open()
    assert (shown(events), again.result, len(session.get("chat"))) == (["messages"], "1 messages", 2)
    assert list(job.stream(sent.offset)) == ["messages"]
    assert list(job.stream()) == ["1 ", "messages"]
    assert list(job.stream(again.offset)) == []
    assert client.call("answer", session, text="next").value == "3 messages"


def test_editing_the_chat_restarts_the_answer(client: Any, session: Any, gate: Gate) -> None:
    job = session.submit("answer", text=gate.path)
    plain, stream = job.stream(), job.stream()
    events, _ = first_token(stream), next(plain)
    offset = stream.offset
    session.append("chat", {"role": "user", "content": "edit"})
    gate.open()
    assert [step for step in shown(events) if step != "messages"] == ["restart", "2 "]
    assert (stream.result, job.status().attempt, len(session.get("chat"))) == ("2 messages", 1, 3)
    assert shown(job.stream(offset).events()) == ["job", "restart", "2 ", "messages"]
    with pytest.raises(errors.StreamInterrupted) as caught:
        list(plain)
    assert (caught.value.reason, caught.value.job_id, list(plain)) == ("restart", job.id, ["2 ", "messages"])


@on_a_node
def test_three_conflicts_use_an_attempt(local: LocalCluster, session: Any) -> None:
    job = session.submit("contested", endpoints=",".join(local.endpoints))
    with pytest.raises(errors.ToolError, match="Conflict"):
        job.result(WAIT_S)
    assert (job.status().attempt, session.get("runs"), session.get("won", None)) == (2, 6, None)


@needs_nodes
def test_even_the_first_async_streams_of_a_serial_tool_need_no_grpcio(
    local: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_aio_connections, "_LOOKUP_TIMEOUT_S", WAIT_S)

    async def uses_own_transport(stream: Any) -> bool:
        assert "".join([item async for item in stream]) == "ab"
        call = stream._stream._call
        return isinstance(call._call if isinstance(call, DeferredCall) else call, StreamCall)

    async def main() -> None:
        async with local.connect_async() as client:
            session, own = await client.create_session(f"s-{uuid.uuid4().hex[:8]}"), []
            for _ in range(2):
                spelled = [client.stream("spell", session, text="ab") for _ in range(2)]
                keyed = client.stream("keyed", session, idempotency_key="ab")
                own += await asyncio.gather(*map(uses_own_transport, [*spelled, keyed]))
            assert own == [not wants_grpcio(), not wants_grpcio(), False] * 2

    asyncio.run(main())


@pytest.fixture(params=["memory", *(pytest.param(name, marks=needs_nodes) for name in ("http2", "grpcio"))])
def connect_async(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    if request.param == "memory":
        return lambda: testing.connect_async(chat_tools)
    local = request.getfixturevalue("local")
    monkeypatch.setenv("SNAKEPIT_TRANSPORT", request.param)
    return local.connect_async


@pytest.mark.parametrize("view", ["events", "chunks"])
def test_a_cancelled_read_does_not_end_a_job_stream(connect_async: Any, gate: Gate, view: str) -> None:
    async def main() -> None:
        async with connect_async() as client:
            session = await client.create_session(uuid.uuid4().hex)
            stream = (await session.submit("answer", text=gate.path)).stream()
            # This cancels the read before grpcio has started its call.
            reading = asyncio.ensure_future(anext(stream))
            await asyncio.sleep(0)
            reading.cancel()
            await asyncio.wait([reading])
            assert await anext(stream) == "1 "
            async with contextlib.aclosing(getattr(stream, view)()) as items:
                assert inspect.isasyncgenfunction(getattr(stream, view))
                assert inspect.isasyncgen(items)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(items), 0.05)
                gate.open()
                assert ([item.value async for item in items], stream.result) == (["messages"], "1 messages")

    asyncio.run(main())


@pytest.mark.parametrize("view", ["events", "chunks"])
def test_an_async_stream_can_be_mocked(view: str) -> None:
    method = getattr(mock.create_autospec(AsyncToolStream, instance=True), view)
    assert method() is method.return_value


def test_a_plain_stream_fails_after_a_cancelled_read(connect_async: Any, gate: Gate) -> None:
    async def main() -> None:
        async with connect_async() as client:
            events = client.stream("plain_answer", text=gate.path).events()
            assert (await anext(events)).value == "1 "
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(events), 0.05)
            gate.open()
            with pytest.raises(errors.Unknown, match="cancelled"):
                await anext(events)

    asyncio.run(main())


def test_a_stream_ends_with_the_outcome_of_its_job(client: Any, session: Any) -> None:
    job = session.submit("spell", text="ab", failures=2)
    with pytest.raises(errors.ToolError, match="the model is down"):
        job.result(WAIT_S)
    stream = job.stream()
    assert (next(stream), next(stream)) == ("a", "b")
    with pytest.raises(errors.ToolError, match="the model is down"):
        next(stream)
    session.submit("spell", job_name=job.name, replace_job=True, text="c")
    assert shown(job.stream(stream.offset).events()) == ["job", "restart", "c"]
    later = session.submit("spell", text="d", delay_s=3600)
    later.cancel()
    with pytest.raises(errors.JobCancelled):
        list(later.stream())
    with pytest.raises(errors.NotFound):
        list(session.job("unknown").stream())
    assert session.get("spelled") == ["c"]


def test_only_the_strings_of_atomic_generators_are_joined(client: Any, session: Any) -> None:
    for tool, arguments, items, result in (
        (chat_tools.spell, {"text": "abc"}, ["a", "b", "c"], "abc"),
        ("spell", {"text": ""}, [], ""),
        ("mixed", {}, ["a", 1, "b"], "b"),
        ("plain_spell", {"text": "abc"}, ["a", "b", "c"], "c"),
    ):
        stream = client.stream(tool, session, **arguments)
        assert (list(stream), stream.result) == (items, result)
    stream = session.submit("single").stream()
    assert (list(stream), stream.result) == ([], 1)
    with pytest.raises(errors.Invalid, match="not durable"):
        list(client.stream("numbers", options=CallOptions(idempotency_key="k"), to=1))


def test_a_postponed_attempt_is_void_at_once(session: Any, gate: Gate) -> None:
    job = session.submit("postponed", path=gate.path)
    with contextlib.closing(job.stream()) as stream:
        events = iter(stream.events())
        assert shown([next(events), next(events)]) == ["job", "void"]
        gate.open()
        assert next(events).kind == "restart"
        job.cancel()


def test_a_key_need_not_be_a_string(client: Any, session: Any) -> None:
    key = uuid.uuid4()
    for given in (key, key, None, None):
        assert list(client.stream("spell", session, text="a", idempotency_key=given)) == ["a"]
    assert session.get("spelled") == ["a"] * 3


@on_a_node
def test_a_replaced_job_restarts_its_stream(session: Any) -> None:
    job = session.submit("spell", text="a", delay_s=3600)
    events = job.stream().events()
    assert next(events).kind == "job"
    session.submit("spell", job_name=job.name, replace_job=True, text="b")
    assert shown(events) == ["restart", "b"]


@on_a_node
def test_only_a_serial_tool_is_sent_again_with_its_key(
    client: Any, session: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = Stream.__next__

    def lose_the_node(stream: Any) -> Any:
        monkeypatch.undo()
        read(stream)
        failure = Failure(grpc.StatusCode.UNAVAILABLE, "Socket closed")
        raise stream._failure(failure) from failure

    monkeypatch.setattr(Stream, "__next__", lose_the_node)
    assert list(client.stream("spell", session, text="a", idempotency_key="lost")) == ["a"]
    assert session["spelled"] == ["a"]
    monkeypatch.setattr(Stream, "__next__", lose_the_node)
    with pytest.raises(errors.SnakepitError, match="Socket closed"):
        list(client.stream("keyed", session, idempotency_key="lost"))


@on_a_node
def test_a_serial_stream_needs_its_session(client: Any, session: Any) -> None:
    session.delete_session()
    with pytest.raises(errors.SessionNotFoundError):
        list(client.stream("spell", session.id, text="a"))


@on_a_node
def test_a_slow_reader_holds_up_nothing_and_is_told_of_gaps(session: Any) -> None:
    job = session.submit("blocks", sizes=[500_000] * 30 + [5 << 20, 1], delay_s=0.1)
    events = job.stream().events()
    assert next(events).kind == "job"
    assert job.result(WAIT_S) == bytes(1)
    assert [step if step == "gap" else len(step) for step in shown(events)][-3:] == [500_000, "gap", 1]
    assert shown(job.stream().events())[:2] == ["job", "gap"]
    assert list(session.submit("numbers", to=5000).stream()) == list(range(5000))
    with pytest.raises(errors.Invalid, match="not an offset"):
        list(job.stream("nonsense"))


@on_a_node
def test_a_killed_worker_restarts_the_answer(client: Any, session: Any, gate: Gate) -> None:
    events = first_token(client.stream("answer", session, text=gate.path))
    [pid] = (worker.pid for worker in client.workers() if worker.state == "busy")
    os.kill(pid, signal.SIGKILL)
    assert shown([next(events), next(events)]) == ["restart", "1 "]
    gate.open()
    assert (shown(events), len(session["chat"])) == (["messages"], 2)


@on_a_node
def test_an_erasure_ends_the_stream(client: Any, gate: Gate) -> None:
    session = client.create_session("sealed:chat", subject="ann")
    done = session.submit("spell", text="ab")
    assert list(done.stream()) == ["a", "b"]
    events = first_token(client.stream("answer", session, text=gate.path))
    client.erase_subject("ann")
    gate.open()
    for stream in (events, done.stream()):
        with pytest.raises(errors.Refused):
            next(stream)


@on_a_node
def test_server_sent_events(local: LocalCluster, session: Any, gate: Gate) -> None:
    api, body = Api.of(local), {"text": gate.path}
    owner = api.as_user(local, "owner")
    send = owner.at(session=session.id).having(idempotency_key="k")
    with send.follow("POST stream/answer", body) as events:
        job, token = next(events), next(events)
    assert (job.event, token.event, token.data) == ("job", "message", "1 ")
    assert api.as_user(local, "other").problem(403, "GET job/stream", **job.data)["kind"] == "denied"
    leaver = api.as_user(local, "leaver", "--role", "auditor")
    with leaver.follow("GET job/stream", **job.data, offset=token.id) as events:
        snakepit("user", "rm", "leaver", "--endpoints", local.endpoints[0])
        assert [event.event for event in events][-1] == "problem"
    gate.open()
    with send.follow("POST stream/answer", body) as events:
        assert [event.data for event in events][:3] == [job.data, "1 ", "messages"]
    source = owner.at(**job.data, event_source="true")
    for resumed, line in ((send, "POST stream/answer"), (source, "GET job/stream")):
        with resumed.having(last_event_id=token.id).follow(line) as events:
            _, rest, end = events
        assert (rest.data, end.event, end.data["result"]) == ("messages", "end", "1 messages")
    assert source.having(last_event_id=end.id).send("GET job/stream").status == 204
    with api.follow("POST stream/spell", {"text": "", "failures": 2}, session=session.id) as events:
        _, end = events
    assert (end.event, end.data["state"], end.data["error"]["kind"]) == ("end", "failed", "tool")
    send.problem(400, "POST stream/numbers", {"to": 1})
    assert {"/v1/job/stream", "/v1/stream/answer"} <= api("GET openapi.json")["paths"].keys()


@on_a_node
def test_the_command_line_and_mcp(local: LocalCluster, session: Any) -> None:
    node = ("--endpoints", local.endpoints[0])
    call = ("call", "spell", "text=ab", "-s", session.id, "--idempotency-key", "k", *node)
    assert snakepit(*call).split() == ['"a"', '"b"']
    job, first, _, end = map(json.loads, snakepit(*call, "-o", "json").splitlines())
    assert (first["value"], end["result"], session["spelled"]) == ("a", "ab", ["ab"])
    assert snakepit("job", "stream", job["id"], "--offset", first["offset"], *node).split() == ['"b"']
    assert Mcp(local.mcp_urls[0]).value("spell", session_id=session.id, text="cd") == {"result": "cd"}


@pytest.fixture(scope="module")
def nodes() -> Iterator[Nodes]:
    with running(3, chat_tools, 1, {NODE_TIMEOUT: "3000"}) as nodes:
        yield nodes


@needs_nodes
def test_a_slow_caller_of_a_limited_stream_gets_large_items_through_another_node(nodes: Nodes) -> None:
    nodes.run_jobs_only_on(1)
    sizes = [100_000] * 300 + [20 << 20]
    with nodes.connect_without(1) as client:
        stream = client.stream("images", sizes=sizes)
        first = next(stream)
        assert client.job(stream.job_id).result(WAIT_S) is None
        assert [len(item) for item in (first, *stream)] == sizes
        with pytest.raises(errors.ToolError, match="value_bytes_max"):
            client.call("images", sizes=[5 << 20])


@needs_nodes
@pytest.mark.parametrize("fault", ["freeze", "kill"])
def test_a_stream_survives_the_node_of_its_job(nodes: Nodes, gate: Gate, fault: str) -> None:
    lost, endpoints = nodes.cluster.leader() % 3 + 1, nodes.cluster.endpoints
    nodes.run_jobs_only_on(lost)
    session = nodes.client.create_session(fault)
    with nodes.connect_without(lost) as other, connect([endpoints[lost - 1], *endpoints]) as own:
        done = other.job(session.submit("spell", text="abc").id).stream()
        assert next(done) == "a"
        middle = done.offset
        assert list(other.job(done.job_id).stream(middle)) == list(done) == ["b", "c"]
        sent = other.stream("answer", session.id, text=gate.path)
        readers = [first_token(sent)]
        if fault == "kill":
            readers.append(first_token(own.job(sent.job_id).stream()))
        other.resume_jobs()
        with nodes.frozen(lost) if fault == "freeze" else contextlib.nullcontext():
            if fault == "kill":
                nodes.cluster.kill(lost)
            for events in readers:
                assert shown([next(events), next(events)]) == ["restart", "1 "]
            gate.open()
            for events in readers:
                assert shown(events)[-1] == "messages"
            assert (sent.result, len(other.session(fault)["chat"])) == ("1 messages", 2)
            if fault == "kill":
                # A reader that has all items does not need the node.
                assert shown(other.job(done.job_id).stream(done.offset).events()) == ["job"]
                late = other.job(done.job_id).stream(middle)
                assert (shown(late.events()), late.result) == (["job", "gap"], "abc")
                nodes.start(lost)
