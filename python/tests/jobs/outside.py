"""The world outside the cluster. It shows how often a function has really run, and it can hold it."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import NamedTuple


class Visit(NamedTuple):
    text: str
    node: int
    pid: int


class Outside:
    """A folder that a test and its tools share."""

    def __init__(self, path: str | Path) -> None:
        self.path = str(path)

    def beside(self, name: str) -> Outside:
        """Another one, with its own visits and its own gate."""
        Path(self.path, name).mkdir()
        return Outside(Path(self.path, name))

    def note(self, text: str) -> None:
        # A single write, because many processes append to the same file.
        with open(Path(self.path, "visits"), "ab", buffering=0) as file:
            file.write(f"{text}\t{os.environ['SNAKEPIT_NODE_ID']}\t{os.getpid()}\n".encode())

    def hold(self, text: str) -> None:
        """Note the text, and wait until the test opens the gate."""
        self.note(text)
        while not Path(self.path, "open").exists():
            time.sleep(0.02)

    def open(self) -> None:
        Path(self.path, "open").touch()

    def visits(self, prefix: str = "") -> list[Visit]:
        file = Path(self.path, "visits")
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        rows = (line.split("\t") for line in lines if line.startswith(prefix))
        return [Visit(text, int(node), int(pid)) for text, node, pid in rows]

    def texts(self, prefix: str = "") -> list[str]:
        return [visit.text for visit in self.visits(prefix)]
