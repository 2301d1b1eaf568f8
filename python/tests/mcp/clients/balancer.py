"""A TCP load balancer that stays with one node until this node refuses a connection."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
from collections.abc import Iterator


@contextlib.contextmanager
def run(ports: list[int], connected: list[int]) -> Iterator[int]:
    """Forward connections to these ports of this machine, in this order. Yields its own port.

    `connected` has the node's port for each connection that is open towards its client.
    """
    remaining = list(ports)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            for port in list(remaining):
                try:
                    node = socket.create_connection(("127.0.0.1", port))
                except ConnectionError:
                    with contextlib.suppress(ValueError):
                        remaining.remove(port)
                    continue
                with node:
                    requests = threading.Thread(target=_copy, args=(self.request, node), daemon=True)
                    requests.start()
                    connected.append(port)
                    _copy(node, self.request)
                    connected.remove(port)
                    requests.join()
                return

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
