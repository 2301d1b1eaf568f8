"""Tests of tools that processes outside of the cluster offer to real nodes. Needs SNAKEPIT_BIN."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import any_pb2, wrappers_pb2

import snakepit
from snakepit import CallOptions, LocalCluster, Service, errors
from snakepit._offers.source import create_host
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._proto import worker_v1_pb2_grpc
from tests.support import offered_tools
from tests.support.real_nodes import bridge_stub, local_cluster, needs_nodes
from tests.support.waiting import FOREVER_S, WAIT_S, growing_limits, wait_until


@pytest.fixture(scope="module")
def nodes() -> Iterator[LocalCluster]:
    with local_cluster(
        2, adapter="tests.bridge.adapters_013.OnlyTools", workers=1, quick_elections=True
    ) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def service(nodes: LocalCluster) -> Iterator[Service]:
    with snakepit.serve(offered_tools.FUNCTIONS, nodes.endpoints, name="outside", principal="ada") as service:
        yield service


@pytest.fixture(params=[0, 1])
def client(request: Any, nodes: LocalCluster) -> Iterator[snakepit.Client]:
    with snakepit.connect(nodes.endpoints[request.param], timeout_s=WAIT_S) as client:
        yield client


def names(nodes: LocalCluster, node: int) -> set[str]:
    response = bridge_stub(nodes.endpoints[node]).GetExposedElixirTools(
        pb.GetExposedElixirToolsRequest(), timeout=WAIT_S
    )
    return {spec.name for spec in response.tools}


@needs_nodes
def test_all_nodes_have_the_tools(nodes: LocalCluster, service: Service) -> None:
    assert service.nodes == [1, 2]
    for node in range(2):
        assert {"double", "keep", "counts"} <= names(nodes, node)


@needs_nodes
def test_calls(service: Service, client: snakepit.Client) -> None:
    result = client.call("double", value=[1, "x"])
    assert (result.value, result.pool) == ([1, "x", 1, "x"], "outside")
    assert client.call("waits", seconds=0.01).value == "waited"
    session = client.create_session(f"s-{uuid.uuid4().hex}")
    assert client.call("keep", session, name="x", value=2.5).value == 2.5
    assert session["x"] == 2.5
    assert session.variable("x").version == 1
    with pytest.raises(errors.ToolError, match="LookupError: as asked") as caught:
        client.call("fails", text="as asked")
    assert "offered_tools.py" in caught.value.traceback


@needs_nodes
def test_streams(service: Service, client: snakepit.Client) -> None:
    assert list(client.stream("counts", to=100)) == list(range(100))
    assert list(client.stream("ticks", to=5)) == list(range(5))


@needs_nodes
def test_cancellation(service: Service, client: snakepit.Client) -> None:
    offered_tools.EVENTS.clear()
    stream = client.stream("counts", to=100_000)
    assert next(stream) == 0
    stream.close()
    wait_until(lambda: "counts ended" in offered_tools.EVENTS)
    for limit_s in growing_limits(0.25):
        with pytest.raises(errors.SnakepitError) as caught:
            client.call("waits", options=CallOptions(timeout_s=limit_s), seconds=FOREVER_S)
        if "waits began" in offered_tools.EVENTS:
            break
    assert caught.type is errors.Unknown
    wait_until(lambda: "waits cancelled" in offered_tools.EVENTS)


@needs_nodes
def test_slots_are_shared_by_all_nodes(nodes: LocalCluster, service: Service) -> None:
    clients = [snakepit.connect(endpoint) for endpoint in nodes.endpoints]
    with ThreadPoolExecutor(8) as pool:
        most = list(pool.map(lambda n: clients[n % 2].call("at_once", ms=20).value, range(8)))
    assert max(most) == 1
    for client in clients:
        client.close()


@needs_nodes
def test_worker_can_call_offered_tools(
    nodes: LocalCluster, service: Service, client: snakepit.Client
) -> None:
    session = client.create_session(f"s-{uuid.uuid4().hex}")

    def relay() -> Any:
        return client.call("relay", session, tool="double", arguments={"value": 21}).value

    wait_until(lambda: "relay" in names(nodes, 0) | names(nodes, 1))
    assert relay() == 42
    from snakepit_bridge import SessionContext

    context = SessionContext(bridge_stub(nodes.endpoints[0]), session.id)
    assert context.call_elixir_tool("double", value=4) == 8
    assert context.elixir_tools["double"](value="ab") == "abab"


@needs_nodes
def test_all_streams_share_one_instance(nodes: LocalCluster) -> None:
    with snakepit.serve(offered_tools.Counter, nodes.endpoints, name="counter"):
        totals = []
        for endpoint in nodes.endpoints:
            with snakepit.connect(endpoint) as client:
                totals.append(client.call("count_up").value)
    assert totals == [1, 2]


@needs_nodes
def test_new_service_replaces_the_earlier_one(nodes: LocalCluster) -> None:
    """As in a notebook, whose cell was changed and run again."""
    released = threading.Event()

    def answer_with(version: int) -> Callable[..., int]:
        def answer(wait: bool = False) -> int:
            if wait:
                released.wait(WAIT_S)
            return version

        return answer

    services = [snakepit.serve([answer_with(1)], nodes.endpoints, name="cell")]
    options = CallOptions(pool="cell")
    with snakepit.connect(nodes.endpoints[0]) as client, ThreadPoolExecutor(4) as pool:
        running = pool.submit(client.call, "answer", options=options, wait=True)
        wait_until(lambda: any(p.name == "cell" and p.running for p in client.pools()))
        services += [snakepit.serve([answer_with(n)], nodes.endpoints, name="cell") for n in (2, 3)]
        # The running call continues.
        released.set()
        assert running.result().value == 1
        answers = pool.map(lambda _: client.call("answer", options=options).value, range(20))
        assert set(answers) == {3}
    for service in services[:2]:
        assert service.wait(WAIT_S)
    services[2].stop()


@needs_nodes
def test_stop_withdraws_the_tools(nodes: LocalCluster) -> None:
    # The tools are offered to one node only, but all nodes can call them.
    service = snakepit.serve("tests.support.offered_tools.Counter", nodes.endpoints[:1], name="once")
    wait_until(lambda: "count_up" in names(nodes, 1))
    service.stop()
    service.stop()
    assert service.wait()
    assert service.nodes == []
    wait_until(lambda: "count_up" not in names(nodes, 0) | names(nodes, 1))


@needs_nodes
def test_running_call_can_finish(nodes: LocalCluster) -> None:
    began, released = threading.Event(), threading.Event()

    def linger() -> bool:
        began.set()
        return released.wait(WAIT_S)

    service = snakepit.serve([linger], nodes.endpoints, name="slow")
    with snakepit.connect(nodes.endpoints[0]) as client, ThreadPoolExecutor(2) as pool:
        future = pool.submit(client.call, "linger", options=CallOptions(pool="slow"))
        assert began.wait(WAIT_S)
        stopped = pool.submit(service.stop, timeout_s=WAIT_S)
        # Enough for the stop to begin. On a busy machine, the test only proves less.
        assert not service.wait(0.2)
        released.set()
        assert future.result().value is True
        stopped.result()


@needs_nodes
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_end_of_the_process_withdraws_the_tools(nodes: LocalCluster, number: signal.Signals) -> None:
    name = f"process-{number.name.lower()}"
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.offered_tools", ",".join(nodes.endpoints), name],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "serving\n"
        with snakepit.connect(nodes.endpoints[1]) as client:
            assert client.call("served_by", options=CallOptions(pool=name)).value == process.pid
            process.send_signal(number)
            output = process.communicate(timeout=WAIT_S)[0]
            expected = ("", -9) if number is signal.SIGKILL else ("stopped\n", 0)
            assert (output, process.returncode) == expected
            wait_until(lambda: _is_refused(client, name))
    finally:
        process.kill()
        process.wait()


@needs_nodes
def test_output_and_telemetry_are_forwarded(nodes: LocalCluster) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.offered_tools", ",".join(nodes.endpoints), "says"],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    controls: queue.SimpleQueue[pb.TelemetryControl | None] = queue.SimpleQueue()
    events: Any = bridge_stub(nodes.endpoints[1]).StreamTelemetry(iter(controls.get, None), timeout=60)
    try:
        assert process.stdout.readline() == "serving\n"
        events_received: queue.SimpleQueue[pb.TelemetryEvent] = queue.SimpleQueue()
        threading.Thread(target=_collect_events, args=(events, events_received), daemon=True).start()
        with snakepit.connect(nodes.endpoints[1]) as client:
            offered = [worker for worker in client.workers() if worker.pool == "says"]
            assert [worker.principal for worker in offered] == ["eve"]
            assert {worker.principal for worker in client.workers() if worker.pool == "default"} == {""}
            ends = time.monotonic() + WAIT_S
            # After one heartbeat, the process knows that a node requests events.
            while events_received.empty():
                assert time.monotonic() < ends
                result = client.call("says", options=CallOptions(pool="says", correlation_id="c-7"), text="a")
                assert (result.stdout, result.stderr) == ("out a\n", "err a\n")
                time.sleep(0.1)
        event = events_received.get()
        assert list(event.event_parts) == ["served", "said"]
        assert (event.measurements["letters"].int_value, event.correlation_id) == (1, "c-7")
        assert event.metadata["node_id"] == "2"
        process.send_signal(signal.SIGTERM)
        printed = process.communicate(timeout=WAIT_S)[0]
        assert printed.startswith("out a\n")
        assert printed.endswith("stopped\n")
    finally:
        controls.put(None)
        events.cancel()
        process.kill()
        process.wait()


@needs_nodes
def test_async(nodes: LocalCluster) -> None:
    async def run() -> None:
        served_async = snakepit.serve_async([offered_tools.double], nodes.endpoints, name="async")
        async with served_async as service, snakepit.connect_async(nodes.endpoints) as client:
            assert service.nodes == [1, 2]
            assert (await client.call("double", options=CallOptions(pool="async"), value=3)).value == 6
            assert not await service.wait(0.01)
            again = snakepit.serve_async([offered_tools.counts], nodes.endpoints, name="async")
            async with again:
                assert await service.wait(WAIT_S)
        assert await service.wait()
        with pytest.raises(errors.Refused, match="already been started"):
            await service.start()

    asyncio.run(run())


@needs_nodes
def test_documented_protocol(nodes: LocalCluster) -> None:
    """Follow proto/worker-protocol.md with only the generated schema."""
    to_node: queue.SimpleQueue[wire.FromWorker | None] = queue.SimpleQueue()
    channel = grpc.insecure_channel(nodes.endpoints[0], options=(("grpc.enable_http_proxy", 0),))
    connect = worker_v1_pb2_grpc.WorkerServiceStub(channel).Connect
    stream: Any = connect(iter(to_node.get, None))
    tools = [pb.ToolSpec(name="greet", parameters=[pb.ParameterSpec(name="who", type="string")])]
    to_node.put(
        wire.FromWorker(
            hello=wire.Hello(
                protocol=1, offer="by-hand", worker_id="me-1", pid=1, slots=1, credits=2, tools=tools
            )
        )
    )
    assert next(stream).welcome.pool == "by-hand"
    with snakepit.connect(nodes.endpoints[0]) as client, ThreadPoolExecutor(1) as pool:
        future = pool.submit(client.call, "greet", who="you")
        (call,) = next(stream).calls.calls
        assert (call.tool, call.parameters["who"].value) == ("greet", b'"you"')
        value = any_pb2.Any()
        value.Pack(wrappers_pb2.StringValue(value="hello"))
        result = wire.Result(sequence=call.sequence, success=True, value=value)
        to_node.put(wire.FromWorker(results=wire.Results(results=[result])))
        assert future.result().value == "hello"
    to_node.put(wire.FromWorker(goodbye=wire.Goodbye()))
    to_node.put(None)
    assert list(stream) == []
    channel.close()


@needs_nodes
def test_restarted_node_gets_the_tools_again(nodes: LocalCluster) -> None:
    with snakepit.serve([offered_tools.double], nodes.endpoints, name="again") as service:
        nodes.kill(2)
        try:
            wait_until(lambda: service.nodes == [1])
            with snakepit.connect(nodes.endpoints[0]) as client:
                assert client.call("double", options=CallOptions(pool="again"), value=1).value == 2
        finally:
            nodes.start(2)
        wait_until(lambda: service.nodes == [1, 2])
        with snakepit.connect(nodes.endpoints[1]) as client:
            assert client.call("double", options=CallOptions(pool="again"), value=2).value == 4


@needs_nodes
def test_refusals(nodes: LocalCluster) -> None:
    with pytest.raises(errors.Refused, match="the name of a worker pool"):
        snakepit.serve([offered_tools.double], nodes.endpoints, name="default")
    with pytest.raises(errors.Refused, match="is not a valid pool name"):
        snakepit.serve([offered_tools.double], nodes.endpoints, name="no name")
    with pytest.raises(errors.Refused, match="the limit is 256"):
        snakepit.serve([offered_tools.double], nodes.endpoints, name="long", principal="x" * 257)
    thread_count = threading.active_count()
    with pytest.raises(errors.Unavailable, match=r"within 0\.5 s"):
        snakepit.serve([offered_tools.double], "127.0.0.1:1", name="x", timeout_s=0.5)
    # The slots' threads end a moment after the request.
    wait_until(lambda: threading.active_count() <= thread_count)


def test_refusal_of_a_later_attempt() -> None:
    """The first attempt fails before the node answers, which is not a refusal. The next one is refused."""

    class Broken(worker_v1_pb2_grpc.WorkerServiceServicer):
        tries = 0

        def Connect(self, messages: Any, context: Any) -> Any:
            self.tries += 1
            if self.tries == 1:
                context.abort(grpc.StatusCode.INTERNAL, "Internal error from Core")
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the limit is 256")

    server = grpc.server(ThreadPoolExecutor(2))
    node = Broken()
    worker_v1_pb2_grpc.add_WorkerServiceServicer_to_server(node, server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with pytest.raises(errors.Refused, match="the limit is 256"):
            snakepit.serve([offered_tools.double], f"127.0.0.1:{port}", name="x", timeout_s=60)
    finally:
        server.stop(None)
    # If grpc.aio cannot write the hello message, it reports INTERNAL without reading the status. So the
    # second attempt can break too, and the third one receives the refusal.
    assert node.tries >= 2


def test_sources_of_tools() -> None:
    host = create_host(offered_tools.FUNCTIONS, slots=1)
    assert sorted(host.entries) == sorted(function.__name__ for function in offered_tools.FUNCTIONS)
    specs = {spec.name: spec for spec in host.specs}
    assert specs["double"].description == "Double a value."
    assert specs["counts"].supports_streaming
    assert specs["ticks"].supports_streaming
    assert host.entries["waits"].is_async
    assert [parameter.name for parameter in specs["keep"].parameters] == ["name", "value"]
    assert not hasattr(offered_tools.double, "__snakepit_tool__")
    for source in (
        "tests.support.tools",
        "tests.support.offered_tools.Counter",
        offered_tools.Counter,
        offered_tools,
    ):
        assert create_host(source, slots=1).entries
    with pytest.raises(errors.Invalid, match="no tools"):
        create_host([], slots=1)
    with pytest.raises(errors.Invalid, match="two functions"):
        create_host([offered_tools.double, offered_tools.double], slots=1)
    with pytest.raises(errors.Invalid, match="not a function with a name"):
        create_host([lambda: 1], slots=1)
    with pytest.raises(errors.Invalid, match="slots is 0"):
        snakepit.serve([offered_tools.double], "127.0.0.1:1", name="x", slots=0)
    with pytest.raises(errors.Invalid, match="no endpoints"):
        snakepit.serve([offered_tools.double], [], name="x")


def test_adapter_that_finds_nothing_is_not_served() -> None:
    class Models(snakepit.Adapter):
        instance = "worker"

        def initialize(self) -> None:
            next(iter(()))

        @snakepit.tool
        def one(self) -> int:
            return 1

    with pytest.raises(RuntimeError, match="found no item"):
        snakepit.serve(Models, "127.0.0.1:1", name="x")


def _collect_events(events: Any, events_received: queue.SimpleQueue[pb.TelemetryEvent]) -> None:
    with contextlib.suppress(grpc.RpcError):
        for event in events:
            if event.event_parts[0] == "served":
                events_received.put(event)


def _is_refused(client: snakepit.Client, pool: str) -> bool:
    try:
        client.call("served_by", options=CallOptions(pool=pool, timeout_s=2))
    except errors.SnakepitError as error:
        return isinstance(error, errors.NotFound)
    return False
