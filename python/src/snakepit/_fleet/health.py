"""Answers the probes of a container platform. Only `/readyz` says anything about the worker."""

from __future__ import annotations

import os
import socket
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Final

from snakepit import _threads
from snakepit.errors import Invalid

_TIMEOUT_S: Final = 5.0


def serve_probes(address: str, is_ready: threading.Event) -> None:
    """Listen on `PORT` or `HOST:PORT`, on a background thread. Raises Invalid if that is impossible."""

    class Handler(BaseHTTPRequestHandler):
        timeout = _TIMEOUT_S

        def do_GET(self) -> None:
            readiness = HTTPStatus.OK if is_ready.is_set() else HTTPStatus.SERVICE_UNAVAILABLE
            routes = {"/livez": HTTPStatus.OK, "/readyz": readiness}
            self.send_response(routes.get(self.path.partition("?")[0], HTTPStatus.NOT_FOUND))
            self.send_header("Content-Length", "0")
            self.end_headers()

        do_HEAD = do_GET  # noqa: N815

        def log_message(self, *_: object, **__: object) -> None:
            """Probes would flood the log."""

    listener = _listen(address)
    server = _Server(("", 0), Handler, bind_and_activate=False)
    server.socket.close()
    server.socket = listener
    # A forked child that outlives the worker must not keep its successor from listening.
    os.register_at_fork(after_in_child=listener.close)
    _threads.start("health", server.serve_forever, _TIMEOUT_S)


class _Server(ThreadingTCPServer):
    daemon_threads = True

    def handle_error(self, *_: object) -> None:
        """A probe that disconnects early is no problem of the worker."""


def _listen(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    is_dual = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, int(port)), family=family, dualstack_ipv6=is_dual)
    except (OSError, OverflowError, ValueError) as error:
        hint = "pass a free port to --health-port, such as 8080 or 127.0.0.1:8080"
        raise Invalid(f"cannot listen on {address}: {error}", hint=hint) from None
