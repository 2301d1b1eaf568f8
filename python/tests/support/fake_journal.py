"""A node's socket for the requests of tools, which stores journals. With `FakeNode`, it runs workflows."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import Message

from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto import worker_v1_pb2 as wire
from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._transport import _methods
from snakepit._transport._http2.call import decode_message, encode_message
from tests.support.fake_node import FakeNode, Link

_BYTES_MAX = 1 << 20
_SIZES = struct.Struct(">II")


class Append(NamedTuple):
    headers: dict[str, str]
    request: pb.AppendJournalRequest


class FakeJournal:
    """Every journal starts empty. `on_append` can hold a response back, or lose it by returning False."""

    def __init__(self, node: FakeNode) -> None:
        self.appends: list[Append] = []
        self.on_append: Callable[[Append], bool] = lambda _: True
        self._node = node
        # A worker sends frames only if its node's socket has this name.
        self._target = Path(node.socket).with_name("worker.sock")
        self._target.symlink_to(node.socket)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(self._target.with_name("tools.sock")))
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def start(self, adapter: str, **settings: str) -> Link:
        """Start a worker."""
        return self._node.start(adapter, SNAKEPIT_WORKER_SOCKET=str(self._target), **settings)[0]

    def entries(self) -> list[JobEntryRecorded]:
        """The entries of all requests, including repeated ones."""
        return [JobEntryRecorded.FromString(entry) for it in self.appends for entry in it.request.entries]

    def close(self) -> None:
        with self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as stream:
            while sizes := stream.read(_SIZES.size):
                head, body = map(stream.read, _SIZES.unpack(sizes))
                if (response := self._respond(head.decode().split("\n"), body)) is None:
                    return
                body = encode_message(response, _BYTES_MAX)
                connection.sendall(_SIZES.pack(0, len(body)) + body)

    def _respond(self, head: list[str], body: bytes) -> Message | None:
        if head[0] == _methods.LOAD_JOURNAL.path:
            return pb.LoadJournalResponse(now_ms=1, seed=b"seed", entries_max=1000, bytes_max=_BYTES_MAX)
        assert head[0] == _methods.APPEND_JOURNAL.path
        headers = dict(line.split(":", 1) for line in head[1:])
        append = Append(headers, decode_message(body, pb.AppendJournalRequest, _BYTES_MAX))
        self.appends.append(append)
        return pb.AppendJournalResponse() if self.on_append(append) else None


def attempt(link: Link, tool: str, **arguments: Any) -> int:
    """Begin the first attempt of a workflow. Returns the call's sequence number."""
    job = wire.JobAttempt(id="j@s", attempt=1, idempotency_key="k")
    fields = [{"job": job}]
    return link.call_many([(tool, arguments)], session="s", fields=fields)[0]
