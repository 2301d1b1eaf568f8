"""Tests of both transports with a real node: large values, many callers, interruptions and failures."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import signal
import socket
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import snakepit
from snakepit import LocalCluster, errors
from snakepit._proto.snakepit_bridge_pb2 import PingRequest
from snakepit._transport import _channels, _methods
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._http2.channel import CONNECTIONS_MAX
from tests.support import surfaces
from tests.support.fake_node import FakeNode
from tests.support.real_nodes import local_cluster, needs_nodes
from tests.support.waiting import FOREVER_MS, FOREVER_S, WAIT_S, growing_limits, is_alive, wait_until

pytestmark = [needs_nodes, pytest.mark.usefixtures("transport")]
# For what grpcio does not promise.
http2 = pytest.mark.parametrize("transport", ["http2"], indirect=True)
# More than the node's windows for a stream and for a connection.
LARGE = "0123456789abcdefg" * 1_000_000


@pytest.fixture(scope="module")
def real() -> Iterator[LocalCluster]:
    with local_cluster(adapter="snakepit.demo.showcase", workers=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mortal() -> Iterator[LocalCluster]:
    """A node without workers, which starts quickly."""
    with local_cluster() as cluster:
        yield cluster


@pytest.fixture(params=["sync", "async"])
def connect(request: pytest.FixtureRequest) -> Iterator[Any]:
    opened = contextlib.contextmanager(surfaces.connect)
    with contextlib.ExitStack() as stack:
        yield lambda endpoints, **options: stack.enter_context(opened(request.param, endpoints, **options))


def connections_to(cluster: LocalCluster) -> int:
    """The number of this process's sockets that are connected to the node."""
    port, count = int(cluster.endpoints[0].rpartition(":")[2]), 0
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if str(path.readlink()).startswith("socket:"):
                with socket.fromfd(int(path.name), socket.AF_INET6, socket.SOCK_STREAM) as copy:
                    count += copy.getpeername()[1:2] == (port,)
    return count


def test_large_values(connect: Any, real: LocalCluster) -> None:
    # pytest would need very long to show a difference.
    is_equal = connect(real.endpoints).ping(LARGE) == f"pong: {LARGE}"
    assert is_equal


def test_errors_and_unusual_headers(connect: Any, real: LocalCluster) -> None:
    session = connect(real.endpoints, principal="Zoë " * 40 + "x").create_session(str(uuid.uuid4()))
    with pytest.raises(errors.VariableNotFoundError, match="größe 100%"):
        session.variable("größe 100%")


def test_limit_of_messages(real: LocalCluster) -> None:
    with contextlib.closing(Endpoints(real.endpoints, message_bytes_max=1000)) as endpoints:
        for size, subject in ((2000, "request"), (997, "response")):
            with pytest.raises(
                errors.Invalid, match=f"the {subject} has .* limit of a message is 1000"
            ) as caught:
                endpoints.unary(_methods.PING, PingRequest(message="x" * size))
            assert caught.value.maybe_done == (subject == "response")


def test_more_tasks_than_streams(real: LocalCluster) -> None:
    async def main() -> None:
        async with real.connect_async() as client:
            texts = [str(number) for number in range(1500)]
            assert await asyncio.gather(*map(client.ping, texts)) == [f"pong: {text}" for text in texts]

    asyncio.run(main())


def test_many_threads_need_few_connections(node: FakeNode) -> None:
    count = CONNECTIONS_MAX + 16

    def meet(_: str, n: int) -> int:
        assert node.bridge.state.changed.wait_for(lambda: len(node.bridge.requests) >= count, WAIT_S)
        return n

    node.bridge.tools["meet"] = meet
    with snakepit.connect(f"unix:{node.socket}") as client, ThreadPoolExecutor(count) as threads:
        assert list(threads.map(lambda n: client.call("meet", n=n).value, range(count))) == list(range(count))
        assert all(len(channel._idle) < count for channel in client._endpoints._http2.values())


def test_time_limit_does_not_harm_the_next_call(connect: Any, real: LocalCluster) -> None:
    client = connect(real.endpoints)
    client.ping()
    for limit_s in growing_limits(0.1):
        with pytest.raises(errors.SnakepitError) as caught:
            client.call("async_sleep_ms", ms=FOREVER_MS, timeout_s=limit_s)
        if caught.value.maybe_done:
            break
    caught.match("timeout_s")
    assert caught.type is errors.Unknown
    assert client.call("echo", value=1, timeout_s=WAIT_S).value == 1


def test_cancelled_task_frees_its_worker(real: LocalCluster) -> None:
    async def main() -> None:
        async with real.connect_async() as client:
            task = asyncio.create_task(client.call("async_sleep_ms", ms=600_000))
            while [worker.state for worker in await client.workers()] != ["busy"]:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert (await client.call("echo", value=1, timeout_s=WAIT_S)).value == 1

    asyncio.run(main())


def test_ctrl_c_does_not_harm_the_next_call(node: FakeNode) -> None:
    interrupted = threading.Event()

    def interrupt(_: str) -> str:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        interrupted.wait(WAIT_S)
        return "late"

    node.bridge.tools["interrupt"] = interrupt
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with snakepit.connect(f"unix:{node.socket}") as client:
            with pytest.raises(KeyboardInterrupt):
                client.call("interrupt")
            interrupted.set()
            assert client.ping("next") == "next"
    finally:
        signal.signal(signal.SIGINT, previous)


def test_close_ends_running_calls(node: FakeNode) -> None:
    began, ended = threading.Event(), threading.Event()

    def wait(_: str) -> None:
        began.set()
        ended.wait(FOREVER_S)

    node.bridge.tools["wait"] = wait
    with ThreadPoolExecutor(1) as threads:
        try:
            with snakepit.connect(f"unix:{node.socket}") as client:
                call = threads.submit(client.call, "wait")
                assert began.wait(WAIT_S)
            with pytest.raises(errors.Unknown) as caught:
                call.result(WAIT_S)
        finally:
            ended.set()
    assert caught.value.maybe_done


def test_frozen_node(connect: Any, mortal: LocalCluster) -> None:
    client = connect(mortal.endpoints)
    client.ping()
    os.kill(mortal.pids[0], signal.SIGSTOP)
    try:
        wait_until(lambda: ") T " in Path(f"/proc/{mortal.pids[0]}/stat").read_text())
        with pytest.raises(errors.Unknown) as caught:
            client.call("pay", timeout_s=0.3)
        assert caught.value.maybe_done
    finally:
        os.kill(mortal.pids[0], signal.SIGCONT)
    assert client.ping("again") == "pong: again"


def test_frozen_node_gets_no_request_on_a_new_connection(
    mortal: LocalCluster, real: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_channels, "CONNECT_TIMEOUT_S", 1.0)
    os.kill(mortal.pids[0], signal.SIGSTOP)
    try:
        wait_until(lambda: ") T " in Path(f"/proc/{mortal.pids[0]}/stat").read_text())
        for surface in ("sync", "async"):
            for client in surfaces.connect(surface, [*mortal.endpoints, *real.endpoints]):
                assert client.call("echo", value=1).value == 1
    finally:
        os.kill(mortal.pids[0], signal.SIGCONT)


@http2
def test_connection_to_a_killed_node_gets_no_request(mortal: LocalCluster, real: LocalCluster) -> None:
    endpoints, pid = [*mortal.endpoints, *real.endpoints], mortal.pids[0]

    async def main() -> None:
        async with snakepit.connect_async(endpoints) as tasks:
            with snakepit.connect(endpoints) as threads:
                assert (threads.ping("a"), await tasks.ping("b")) == ("pong: a", "pong: b")
                # The loop does not run, so it cannot notice the end of the connection.
                mortal.kill(1)
                wait_until(lambda: not is_alive(pid))
                # A call that may have begun would fail instead of going to the next node.
                assert threads.call("echo", value=1).value == (await tasks.call("echo", value=1)).value == 1

    try:
        asyncio.run(main())
    finally:
        # A cluster ends with its last node, so that node can't be restarted alone.
        mortal.stop()
        mortal.start()


@http2
def test_idle_connections_are_served_without_a_call(mortal: LocalCluster) -> None:
    with mortal.connect() as client:
        client.ping()
        [channel] = client._endpoints._http2.values()
        mortal.stop()
        wait_until(lambda: not channel._idle and not channel._is_watched)
        mortal.start()


@http2
def test_forgotten_clients_close_their_connections(real: LocalCluster) -> None:
    gc.collect()
    before = connections_to(real)

    async def main() -> None:
        snakepit.connect(real.endpoints).ping()
        await snakepit.connect_async(real.endpoints).ping()
        gc.collect()
        await asyncio.to_thread(wait_until, lambda: connections_to(real) <= before)

    asyncio.run(main())
    client = snakepit.connect_async(real.endpoints)
    for _ in range(5):
        asyncio.run(client.ping())
    gc.collect()
    assert connections_to(real) <= before + 1


FORK = """
import asyncio, atexit, os, sys, snakepit
threads, tasks = snakepit.connect(sys.argv[1]), snakepit.connect_async(sys.argv[1])
def talk(name):
    for number in range(50):
        text = f"{name} {number}"
        assert threads.ping(text) == f"pong: {text}"
    assert asyncio.run(tasks.ping(name)) == f"pong: {name}"
talk("before")
child = os.fork()
talk(str(child))
if child == 0:
    threads.close()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
talk("after")
atexit.register(lambda: print(snakepit.connect(sys.argv[1]).ping("at exit")))
"""


@http2
def test_client_works_after_fork_and_at_exit(real: LocalCluster) -> None:
    command = [sys.executable, "-c", FORK, real.endpoints[0]]
    assert subprocess.check_output(command, text=True, timeout=60) == "pong: at exit\n"


def test_unknown_transport(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SNAKEPIT_TRANSPORT", "h3")
    with pytest.raises(errors.Invalid, match="set it to http2 or grpcio"):
        snakepit.connect("127.0.0.1:1")
