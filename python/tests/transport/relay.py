"""A TCP relay on this machine, which is slow or stops in the middle of large messages."""

from __future__ import annotations

import contextlib
import math
import socket
import threading
import time

_STEP_BYTES = 2048


class Relay:
    """Forwards connections to `target`, each direction with `bytes_per_s`.

    The rest waits in the buffers of the kernel, as it does in a tunnel. After `bytes_max` in one direction,
    a connection is `stuck`: it forwards nothing more there, and ends with one of its sides.
    """

    def __init__(self, target: str, *, bytes_per_s: float = math.inf, bytes_max: float = math.inf) -> None:
        self.point_at(target)
        self._bytes_per_s, self._bytes_max = bytes_per_s, bytes_max
        # Whether requests arrive, but their responses are dropped.
        self.is_mute = False
        self._listener = socket.create_server(("127.0.0.1", 0))
        # With a small buffer, the kernel drops packets, and TCP waits ever longer to send them again.
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024 * 1024)
        self._sockets: list[socket.socket] = []
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.stuck: list[socket.socket] = []
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def point_at(self, target: str) -> None:
        """Forward new connections to this address."""
        host, _, port = target.rpartition(":")
        self._target = host, int(port)

    def close(self) -> None:
        _shut(self._listener)
        self._acceptor.join()
        for stream in (self._listener, *self._sockets):
            _shut(stream)
            stream.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._sockets.append(client)
                try:
                    server = socket.create_connection(self._target)
                except OSError:
                    _shut(client)
                    continue
                self._sockets.append(server)
                for pair in ((client, server, False), (server, client, True)):
                    threading.Thread(target=self._forward, args=pair, daemon=True).start()

    def _forward(self, source: socket.socket, sink: socket.socket, is_response: bool) -> None:
        sent_bytes = 0
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(_STEP_BYTES):
                if sent_bytes < self._bytes_max and not (is_response and self.is_mute):
                    sink.sendall(data)
                    sent_bytes += len(data)
                    if sent_bytes >= self._bytes_max:
                        self.stuck.append(source)
                    time.sleep(len(data) / self._bytes_per_s)
        _shut(source)
        _shut(sink)


def _shut(stream: socket.socket) -> None:
    with contextlib.suppress(OSError):
        stream.shutdown(socket.SHUT_RDWR)
