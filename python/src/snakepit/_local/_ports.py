"""Finds free ports for a cluster."""

from __future__ import annotations

import contextlib
import random
import socket
from typing import Final

from snakepit.errors import Exhausted

# Offsets of the ports for clients, peers, HTTP and MCP; see `snakepit cluster up --help`.
OFFSETS: Final = (0, 100, 200, 300)
# Below the range that Linux uses for outgoing connections.
_PORTS: Final = range(11_000, 31_000, 10)


def free_base(nodes: int) -> int:
    """Find a base port whose whole range is free. Raises Exhausted if there is none."""
    for base in random.sample(_PORTS, len(_PORTS)):
        if _are_free([base + offset + node for offset in OFFSETS for node in range(nodes)]):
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
