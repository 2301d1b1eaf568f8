"""Finds free ports for a cluster."""

from __future__ import annotations

import contextlib
import random
import socket
from typing import Final

from snakepit.errors import Exhausted

# Offsets of the ports for clients, peers, HTTP and MCP; see `snakepit cluster up --help`.
OFFSETS: Final = (0, 100, 200, 300)
# Below the range that Linux uses for outgoing connections. No two of these bases have a port in common.
_BASES: Final = [block + step for block in range(11_000, 31_000, 400) for step in range(0, 100, 10)]


def reserve_base(nodes: int, reservations: contextlib.ExitStack) -> int:
    """Find a base port whose whole range is free. Raises Exhausted if there is none.

    No other process gets this base until `reservations` is closed. Without that, tests that run in parallel
    could take the ports of a node that starts, or that was killed.
    """
    for base in random.sample(_BASES, len(_BASES)):
        with contextlib.ExitStack() as attempt:
            reservation = attempt.enter_context(socket.socket(socket.AF_UNIX))
            try:
                # The name of an abstract socket is free again when its process ends.
                reservation.bind(f"\0snakepit-ports-{base}")
            except OSError:
                continue
            if _are_free([base + offset + node for offset in OFFSETS for node in range(nodes)]):
                reservations.push(attempt.pop_all())
                return base
    raise Exhausted("no free ports", hint="give base_port=")


def _are_free(ports: list[int]) -> bool:
    with contextlib.ExitStack() as sockets:
        for port in ports:
            listener = sockets.enter_context(socket.socket())
            try:
                listener.bind(("127.0.0.1", port))
            except OSError:
                return False
    return True
