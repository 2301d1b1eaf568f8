"""Tools that report how their requests reach the node. Only its own processes may use its sockets."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from snakepit import AsyncSession, Session, tool
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._running import current
from snakepit._transport import _methods, _tool_frames
from snakepit._transport._endpoints import Endpoints
from snakepit._transport._http2.call import encode_message
from snakepit.errors import SnakepitError
from snakepit.worker._calls._callbacks import Callbacks
from tests.support.waiting import FOREVER_S, WAIT_S, Gate, wait_until

BYTES_MAX = 64 * 1024 * 1024
GREENLETS = """
from gevent import monkey
monkey.patch_all()
import sys, types, gevent
from snakepit._proto.worker_v1_pb2 import Call
from snakepit.worker._calls._callbacks import Callbacks
callbacks = Callbacks(sys.argv[1], 1 << 20)
call = Call(session_id=sys.argv[2], call_token=sys.stdin.read())
caller = types.SimpleNamespace(call=call, deadline=None, correlation_id="")
caller.note_thread_request = lambda *_: None
session = callbacks.session(caller)
sums = [gevent.spawn(session.add, "n", 1) for _ in range(4)]
print(sorted(one.get() for one in sums), len(callbacks._endpoints._frames._links) > 1)
"""


def _invocation() -> Any:
    return current.get()


def _fresh() -> tuple[Session, Any]:
    """The session with connections of its own, and their owner."""
    callbacks = Callbacks(_invocation().callbacks._target, BYTES_MAX)
    return callbacks.session(_invocation()), callbacks._endpoints


def _connect() -> socket.socket:
    stream = socket.socket(socket.AF_UNIX)
    stream.settimeout(WAIT_S)
    stream.connect(_invocation().callbacks._endpoints._frames._path)
    return stream


def _frame(method: Any, request: Any) -> bytes:
    head = f"{method.path}\n{_methods.CALL_TOKEN}:{_invocation().call.call_token}".encode()
    body = encode_message(request, BYTES_MAX)
    return struct.pack(">II", len(head), len(body)) + head + body


@tool
def count(session: Session) -> list[Any]:
    session["count"] = session.get("count", 0) + 1
    endpoints = _invocation().callbacks._endpoints
    return [session["count"], bool(endpoints._frames._links)]


@tool
async def count_async(session: AsyncSession) -> Any:
    await session.put("count", await session.get("count", 0) + 1)
    return await session.get("count")


@tool
def store(size: int) -> list[bool]:
    """Whether the value has returned, and whether this needed HTTP/2."""
    session, endpoints = _fresh()
    session["text"] = "x" * size
    return [session["text"] == "x" * size, bool(endpoints._http2)]


@tool
def errors(*, framed: bool) -> list[Any]:
    session, endpoints = _fresh()
    session.register("level", 1, constraints={"max": 3})
    session.register("hidden", 1, access={"read": {"principals": ["another-principal"]}})
    session.register("long", "x" * 2000)
    small: Endpoints = Callbacks(_invocation().callbacks._target, 1000)._endpoints
    if not framed:
        endpoints._frames = small._frames = None
    get = pb.GetVariableRequest(session_id=session.id, variable_identifier="long")
    own = ((_methods.CALL_TOKEN, _invocation().call.call_token),)
    requests: list[Callable[[], Any]] = [
        lambda: session["missing: ü\n%41"],
        lambda: session["hidden"],
        lambda: session.set("level", 4),
        lambda: session.set("level", 2, expected_version=7),
        lambda: Session(session._sender.transport, "other").get("x"),
        lambda: endpoints.unary(_methods.GET_VARIABLE, get),
        lambda: endpoints.unary(_methods.GET_VARIABLE, get, metadata=((_methods.CALL_TOKEN, "ended"),)),
        lambda: endpoints.unary(_methods.GET_VARIABLE, get, metadata=(*own, (_methods.CONSISTENCY, "odd"))),
        lambda: endpoints.unary(_methods.LIST_SESSIONS, cluster.ListSessionsRequest(), metadata=own),
        lambda: endpoints.unary(_methods.STATUS, cluster.StatusRequest(), metadata=own),
        lambda: small.unary(_methods.GET_VARIABLE, get, metadata=own),
    ]
    found = []
    for request in requests:
        try:
            request()
        except SnakepitError as error:
            found.append([type(error).__name__, str(error), error.hint, error.maybe_done])
    return [found, bool(endpoints._http2 or small._http2)]


@tool
def threads(session: Session, number: int) -> list[int]:
    together = threading.Barrier(number)

    def write_and_read(own: int) -> Any:
        together.wait(WAIT_S)
        session[f"v{own}"] = own
        return session[f"v{own}"]

    with ThreadPoolExecutor(number) as pool:
        return list(pool.map(write_and_read, range(number)))


@tool
def fork(session: Session) -> list[Any]:
    session["parent"], session["child"] = "p", "c"
    child = os.fork()
    name = "parent" if child else "child"
    is_right = all(session[name] == name[0] for _ in range(20))
    if not child:
        os._exit(0 if is_right else 1)
    return [is_right, os.waitpid(child, 0)[1], session["child"]]


@tool
def greenlets(session: Session) -> str:
    command = [sys.executable, "-c", GREENLETS, _invocation().callbacks._target, session.id]
    token = _invocation().call.call_token
    return subprocess.run(command, input=token, text=True, stdout=subprocess.PIPE, check=True).stdout


@tool
def send(data: bytes) -> bytes:
    """The start of the node's response; empty if it closes the connection."""
    with _connect() as stream, contextlib.suppress(ConnectionResetError):
        stream.sendall(data)
        return stream.recv(4096)
    return b""


@tool
def watch(session: Session) -> bytes:
    session["x"] = 0
    request = pb.WatchVariablesRequest(
        session_id=session.id, variable_identifiers=["x"], include_initial_values=True
    )
    with _connect() as stream:
        stream.sendall(_frame(_methods.WATCH_VARIABLES, request))
        stream.setblocking(False)
        while True:
            session.add("x", 1)
            with contextlib.suppress(BlockingIOError):
                return stream.recv(_tool_frames.HEAD_BYTES_MAX)


@tool
async def wait(marks: str) -> None:
    Gate(Path(marks, "begun")).open()
    try:
        await asyncio.sleep(FOREVER_S)
    finally:
        Gate(Path(marks, "cancelled")).open()


@tool
def abandon(session: Session, marks: str) -> bool:
    request = pb.ExecuteToolRequest(session_id=session.id, tool_name="wait")
    request.parameters["marks"].CopyFrom(session._scope.codec.encode(marks)[0])
    with _connect() as stream:
        stream.sendall(_frame(_methods.EXECUTE_TOOL, request))
        wait_until(Path(marks, "begun").exists)
    wait_until(Path(marks, "cancelled").exists)
    return True
