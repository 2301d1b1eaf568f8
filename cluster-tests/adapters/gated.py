"""An adapter whose import waits until the file in GATE exists."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

from snakepit import tool

while not os.path.exists(os.environ["GATE"]):
    time.sleep(0.01)


@tool("Charges once.")
def charge(path: str) -> None:
    """Leave a line, and crash."""
    with open(path, "a") as file:
        file.write("charged\n")
    os._exit(1)


@tool("Greets.")
def greet() -> Iterator[str]:
    """A stream."""
    yield "hello"


@tool("Names its pool.")
def pool() -> str:
    """The name of the worker's pool."""
    return os.environ["SNAKEPIT_POOL"]
