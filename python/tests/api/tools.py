"""The tools for the tests of the HTTP API."""

import hashlib
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from snakepit import Transaction, durable, tool


@dataclass
class Tree:
    size: int
    children: list["Tree"] = field(default_factory=list)


@tool
def echo(value: Any = None) -> Any:
    return value


@tool(name="a/../b.c+d")
def odd() -> str:
    return "odd"


@tool
def reverse(data: bytes) -> bytes:
    return data[::-1]


@tool
def scan(image: bytes, label: str = "", dpi: int = 72, gray: bool = False) -> list[Any]:
    return [hashlib.sha256(image).hexdigest(), label, dpi, gray]


@tool
def sizes(pages: list[bytes], cover: bytes | None = None) -> Iterator[int]:
    yield from map(len, pages if cover is None else [cover, *pages])


@tool
def weigh(tree: Tree) -> int:
    return tree.size + sum(map(weigh, tree.children))


@tool
def add(session: Transaction, amount: int = 1) -> int:
    session["total"] = session.get("total", 0) + amount
    return session["total"]


@durable
def turn(text: str) -> str:
    return text.upper()


@tool
def fail() -> None:
    raise ValueError("no luck")


@tool
def spill() -> Iterator[str]:
    yield "one\n\nevent: end\n"
    raise ValueError("spilled")


@tool(idempotent=True)
def halves(until: str = "") -> Iterator[int]:
    """Pause in the middle, until a file exists."""
    yield from (1, 2)
    while until and not Path(until).exists():
        time.sleep(0.01)
    yield from (3, 4)


@tool
def die(path: str) -> Iterator[int]:
    with open(path, "a") as file:
        file.write("ran")
    os._exit(1)
    yield 0


@tool
def hoard(session: Transaction) -> None:
    session.update({f"part{number}": "x" * (1 << 20) for number in range(7)})


@durable
def keep(value: Any) -> Any:
    return value
