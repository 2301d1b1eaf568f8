"""Keeps a client that has seen a restored cluster away from nodes of the cluster before the restore. No IO.

Nodes of a restored cluster name their history in each response, as LINE.RANK. The client sends the highest
rank of each line back, and a node with an abandoned history refuses such requests.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable
from typing import Any, Final

import grpc

from snakepit._transport._methods import HISTORY, Headers

LINES_MAX: Final = 8
_FORM: Final = re.compile(r"([0-9a-fA-F]{1,128})\.([0-9]{1,20})")
_RANK_MAX: Final = 2**64 - 1


class Histories:
    """The histories that a client has seen. Safe to share between threads."""

    __slots__ = ("_lock", "_ranks", "headers")

    def __init__(self) -> None:
        # A signal handler may send a request while its thread has the lock.
        self._lock = threading.RLock()
        self._ranks: dict[str, int] = {}
        # What each attempt of a request must send.
        self.headers: Headers = ()

    def read(self, metadata: Iterable[tuple[str, Any]] | None) -> None:
        """Learn from the headers or the trailers of a response."""
        for name, value in metadata or ():
            if name == HISTORY and (match := _FORM.fullmatch(value)):
                line, rank = match[1], int(match[2])
                if self._ranks.get(line, 0) < rank <= _RANK_MAX:
                    self._raise(line, rank)

    def read_error(self, error: grpc.RpcError) -> None:
        """Learn from a response that is an error."""
        for part in ("initial_metadata", "trailing_metadata"):
            if metadata := getattr(error, part, None):
                self.read(metadata())

    def _raise(self, line: str, rank: int) -> None:
        with self._lock:
            ranks = dict(self._ranks)
            ranks[line] = max(rank, ranks.pop(line, 0))
            newest = list(ranks.items())[-LINES_MAX:]
            # Other threads skip a rank that is known, so the header must have it before.
            self.headers = ((HISTORY, ",".join(f"{line}.{rank}" for line, rank in newest)),)
            self._ranks = dict(newest)
