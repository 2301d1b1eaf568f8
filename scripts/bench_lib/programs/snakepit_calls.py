"""Requests through the Python client: ``python -m bench_lib.programs.snakepit_calls ENDPOINTS [LEADER]``.

The drivers of the other systems are Python programs too. So this driver allows a comparison with equal client
costs, unlike `snakepit bench`, which is a Rust program. Reads and sets go to the leader.
"""

from __future__ import annotations

import asyncio
import sys
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

from snakepit import AsyncClient, Client, Consistency

from bench_lib.programs import driver

TOOL = "noop"


def main() -> None:
    """Measure until standard input ends."""
    out = driver.responses()
    driver.serve(partial(_run, sys.argv[1], sys.argv[-1]), out)


def _run(endpoints: str, leader: str, clients: int, window: driver.Window) -> None:
    nodes, session_id = endpoints if window.op == "call" else leader, f"bench-{uuid.uuid4()}"
    consistency: Consistency = "lease" if window.op == "lease" else ""
    with Client(nodes, consistency=consistency) as client:
        if window.op != "call":
            session = client.create_session(session_id)
            for number in range(clients):
                session.register(f"v{number}", window.value)
        if clients == 1:
            window.repeat(_operation(client, session_id, 0, window))
            return

    async def many() -> None:
        async with AsyncClient(nodes, consistency=consistency, spread=True) as client:
            await window.repeat_in_tasks([_operation(client, session_id, n, window) for n in range(clients)])

    asyncio.run(many())


def _operation(
    client: Client | AsyncClient, session_id: str, number: int, window: driver.Window
) -> Callable[[], Any]:
    if window.op == "call":
        return partial(client.call, TOOL)
    session, name = client.session(session_id), f"v{number}"
    return partial(session.set, name, window.value) if window.op == "set" else partial(session.get, name)


if __name__ == "__main__":
    main()
