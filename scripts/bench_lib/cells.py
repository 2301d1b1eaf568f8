"""Cells of the result tables."""

from __future__ import annotations

import argparse
from typing import NamedTuple

NODES = 3
TARGETS = ("any", "leader", "followers")


class Cell(NamedTuple):
    """One measurement: an operation, the number of clients, and the nodes that they use."""

    op: str
    clients: int
    # `leader`, `followers`, or `any` to spread the clients over all nodes.
    target: str = "any"
    # The number of sessions that the callers of a tool use together.
    sessions: int = 0

    def __str__(self) -> str:
        nodes = "" if self.target == "any" else f" at the {self.target}"
        sessions = f", {self.sessions} sessions" if self.sessions else ""
        return f"{self.op} {self.clients:3} clients{nodes}{sessions}"


def state_cells(flags: argparse.Namespace) -> list[Cell]:
    """Return the cells for systems that store state.

    With fewer clients than nodes, the result depends on whether they use the leader. So measure both cases.
    """

    def targets(clients: int) -> list[str]:
        return flags.targets or (["any"] if clients >= NODES else ["leader", "followers"])

    return [Cell(op, n, target) for op in flags.ops for n in flags.clients for target in targets(n)]
