"""Opens connections to one node: finds its address, checks its certificate, and waits for its settings."""

from __future__ import annotations

import contextlib
import functools
import math
import select
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

from snakepit._transport import _channels
from snakepit._transport._certificates import public_roots
from snakepit._transport._channels import Tls
from snakepit._transport._connection_string import authority_of, problem_of
from snakepit._transport._http2 import headers
from snakepit._transport._http2.connection import Connection
from snakepit._transport._http2.failure import Failure, NotBegun, too_late
from snakepit._transport._http2.link import Link
from snakepit._transport._methods import Headers

_UNIX: Final = "unix:"
# After a failure, requests go on to the next node at once for this time.
_PAUSE_S: Final = 0.05
# How long a request waits for a node that has just failed. Connecting continues without the request.
_PATIENCE_S: Final = 0.1
_FORGET_AFTER_S: Final = 10.0


def can_dial(target: str) -> bool:
    """Whether this transport works for the address, and on this system."""
    return hasattr(select, "poll") and (target.startswith(_UNIX) or not problem_of(target))


def start_thread(function: Callable[[], None], name: str) -> bool:
    """Run a function in the background. Returns False if there can be no new thread, as when Python exits."""
    if not sys.is_finalizing():
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=function, name=name, daemon=True).start()
            return True
    return False


class Dial:
    """An attempt to connect. Its result is a link, or the reason why there is none."""

    __slots__ = ("_earlier_problem", "_give_up_at", "result")

    def __init__(self, give_up_at: float, problem: str) -> None:
        self.result: Future[Link | str] = Future()
        self._give_up_at = give_up_at
        self._earlier_problem = problem

    def wait_s(self, deadline: float) -> float:
        """How long a request should wait for the result."""
        return max(0.0, min(deadline, self._give_up_at) - time.monotonic())

    def failure(self, deadline: float) -> Failure:
        """The error of a request that has waited in vain."""
        return too_late() if deadline <= self._give_up_at else NotBegun(self._earlier_problem)


class Dialer:
    """Connects to one node, and remembers for a while if this fails. Safe to share between threads."""

    def __init__(self, target: str, tls: Tls | None, message_bytes_max: int, window_bytes: int = 0) -> None:
        self._target = target
        self._window_bytes = window_bytes
        self._tls = tls
        self.message_bytes_max = message_bytes_max
        self._authority = authority_of(target) if tls is None else tls.server_name or target
        # The first headers of requests, by the paths of the package's methods.
        self._routes: dict[str, bytes] = {}
        self._last_address: Any = None
        self._problem = ""
        self._retry_at = -math.inf

    def block(self, path: str, metadata: Headers) -> bytes:
        """The encoded headers of a request to this node."""
        route = self._routes.get(path)
        if route is None:
            route = headers.encode_route(self._authority, path, is_encrypted=self._tls is not None)
            self._routes[path] = route
        return route + headers.encode(metadata)

    def start(self) -> Dial:
        """Begin to connect. Raises NotBegun if the node has just failed."""
        now, problem = time.monotonic(), self._problem
        if problem and now < self._retry_at:
            raise NotBegun(problem)
        if problem and now < self._retry_at + _FORGET_AFTER_S:
            self._retry_at = now + _channels.CONNECT_TIMEOUT_S
            dial = Dial(now + _PATIENCE_S, problem)
        else:
            dial = Dial(now + _channels.CONNECT_TIMEOUT_S, self._describe("timed out"))
        # Looking up a name blocks, and has no time limit.
        connect = functools.partial(self._run, dial)
        if not start_thread(connect, "snakepit-connect"):
            connect()
        return dial

    def _run(self, dial: Dial) -> None:
        try:
            link = self._connect()
        except Exception as error:
            reason = "timed out" if isinstance(error, TimeoutError) else str(error)
            problem = self._describe(getattr(error, "strerror", None) or reason)
            self._problem, self._retry_at = problem, time.monotonic() + _PAUSE_S
            dial.result.set_result(problem)
        else:
            self._problem = ""
            dial.result.set_result(link)

    def _describe(self, reason: str) -> str:
        return f"failed to connect to {self._target}: {reason}"

    def _connect(self) -> Link:
        if self._target.startswith(_UNIX):
            path = self._target.removeprefix(_UNIX).removeprefix("//")
            return self._open(socket.AF_UNIX, path, "localhost")
        host, _, port = self._target.rpartition(":")
        host = host.strip("[]")
        found = socket.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
        found.sort(key=lambda entry: entry[4] != self._last_address)
        errors: list[OSError] = []
        for family, _, _, _, address in found:
            try:
                link = self._open(family, address, host)
            except OSError as error:
                errors.append(error)
            else:
                self._last_address = address
                return link
        # `localhost` also has an IPv6 address, at which usually nothing listens. Its error says least.
        raise min(errors, key=_rank)

    def _open(self, family: int, address: Any, host: str) -> Link:
        """Each address has the whole time. If the request cannot wait so long, a later one gets the link."""
        deadline = time.monotonic() + _channels.CONNECT_TIMEOUT_S
        with contextlib.ExitStack() as cleanup:
            stream = cleanup.enter_context(socket.socket(family, socket.SOCK_STREAM))
            if family != socket.AF_UNIX:
                stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            stream.settimeout(_remaining_s(deadline))
            stream.connect(address)
            if self._tls is not None:
                context = _context(self._tls.roots or public_roots())
                stream.settimeout(_remaining_s(deadline))
                stream = context.wrap_socket(stream, server_hostname=self._tls.server_name or host)
                cleanup.enter_context(stream)
                if stream.selected_alpn_protocol() != "h2":
                    raise ConnectionError("the server does not offer HTTP/2")
            connection = Connection(
                self._target, self.message_bytes_max, time.monotonic(), self._window_bytes
            )
            link = Link(stream, connection)
            # The kernel also accepts connections for a frozen node. Only a running node sends settings.
            link.send()
            while not link.connection.is_greeted and not link.problem:
                link.wait(_remaining_s(deadline))
            link.send()
            if link.problem:
                raise ConnectionError(link.problem)
            cleanup.pop_all()
            return link


def _rank(error: OSError) -> int:
    if isinstance(error, ssl.SSLError | TimeoutError) or error.errno is None:
        return 0
    return 1 if isinstance(error, ConnectionError) else 2


def _remaining_s(deadline: float) -> float:
    remaining_s = deadline - time.monotonic()
    if remaining_s <= 0:
        raise TimeoutError
    return remaining_s


@functools.lru_cache(maxsize=8)
def _context(roots: bytes) -> ssl.SSLContext:
    # The strict checks of `create_default_context` would refuse the root certificate of a node key.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As in the command and in grpcio, a trusted authority need not be a root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_alpn_protocols(["h2"])
    if roots:
        # Only comments can have other characters.
        context.load_verify_locations(cadata=roots.decode("ascii", errors="ignore"))
    else:
        context.load_default_certs()
    return context
