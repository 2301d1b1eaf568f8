"""A server that speaks enough HTTP/2 to behave as a proxy, a slow link or a frozen node does."""

from __future__ import annotations

import socket
import threading
import time

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS, PING = 0, 1, 4, 6
ACK, END = 0x1, 0x5


class Http2Server:
    """Answers each request with the HTTP status 502, and counts connections and requests.

    It takes `delay_s` seconds to accept a connection. A `frozen` server reads requests and never answers.
    All requests but the first get the status `later`.
    """

    def __init__(self, *, delay_s: float = 0, frozen: bool = False, later: int = 502) -> None:
        self.connections = self.requests = 0
        self.bodies: list[bytes] = []
        self._delay_s, self._frozen, self._later = delay_s, frozen, later
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.target = f"127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def calls_of(self, tool: str) -> int:
        """Unlike `requests`, this leaves out the lookups of whether the tool is durable."""
        return sum(tool.encode() in body for body in self.bodies)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            self.connections += 1
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as stream:
            time.sleep(self._delay_s)
            stream.read(len(PREFACE))
            connection.sendall(_frame(SETTINGS, 0, 0))
            while head := stream.read(9):
                payload = stream.read(int.from_bytes(head[:3], "big"))
                self.requests += head[3] == HEADERS
                self.bodies += [payload] * (head[3] == DATA)
                status = self._later if self.requests > 1 else 502
                answer = _answer(head[3], head[4], int.from_bytes(head[5:], "big"), payload, status)
                if not self._frozen:
                    connection.sendall(answer)


def _answer(kind: int, flags: int, number: int, payload: bytes, status: int) -> bytes:
    if kind == HEADERS:
        # The name `:status` has the number 8 in the static table of HPACK.
        return _frame(HEADERS, END, number, b"\x08\x03%d" % status)
    if kind in (SETTINGS, PING) and not flags & ACK:
        return _frame(kind, ACK, 0, payload if kind == PING else b"")
    return b""


def _frame(kind: int, flags: int, number: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + number.to_bytes(4, "big") + payload
