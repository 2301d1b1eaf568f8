"""The addresses of a cluster's nodes, as a client knows them. No IO."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._transport._channels import Tls

# The minimum time between two requests for the addresses of all nodes.
ASK_INTERVAL_S: Final = 300.0
# The time limit of such a request. The node has just answered another one.
ASK_TIMEOUT_S: Final = 0.5
_TARGETS_MAX: Final = 64
# How long new requests avoid a dead node.
_AVOID_S: Final = 30.0


class Nodes:
    """The addresses that a client uses, and others that a node has named.

    `targets` begins with the configured addresses. The client may be unable to reach the others,
    so they follow only when none of the known ones works. No address is removed, so an index stays valid.
    """

    __slots__ = ("_ask_after", "_clock", "_dead", "_finds_nodes", "_named", "configured", "targets")

    def __init__(
        self, configured: Sequence[str], *, finds_nodes: bool, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.configured = tuple(configured)
        self.targets = list(configured)
        self._finds_nodes = finds_nodes
        self._clock = clock
        self._ask_after = clock()
        self._named: list[str] = []
        # By dead node: its successor, and until when.
        self._dead: dict[str, tuple[str, float]] = {}

    @property
    def known(self) -> list[str]:
        """All addresses, including those that are not in use yet."""
        return [*self.targets, *self._named]

    @property
    def has_several(self) -> bool:
        """Whether there may be another node to go to."""
        return len(self.targets) > 1 or len(self._named) > 1

    def mark_dead(self, target: str, successor: str) -> None:
        """For a while, send the new requests of one node to another."""
        if successor not in self.targets:
            self.add_named()
        if successor in self.targets:
            self.mark_alive(successor)
            self._dead[target] = (successor, self._clock() + _AVOID_S)

    def mark_alive(self, target: str) -> None:
        """A node has responded."""
        self._dead.pop(target, None)

    def mark_failed(self, target: str) -> None:
        """Stop using a node as a successor. The dead one may have returned."""
        self._dead = {dead: entry for dead, entry in self._dead.copy().items() if entry[0] != target}

    def instead_of(self, index: int) -> int:
        """The index of a dead node's successor, and otherwise the same index."""
        entry = self._dead.get(self.targets[index])
        return self.targets.index(entry[0]) if entry and self._clock() < entry[1] else index

    def should_ask(self, *, is_failover: bool) -> bool:
        """Whether to ask the node that has just answered for the addresses of all nodes.

        This is useful after a failover, or if the client knows only this node.
        """
        if not self._finds_nodes or not (is_failover or len(self.targets) == 1):
            return False
        now = self._clock()
        if now < self._ask_after:
            return False
        self._ask_after = now + ASK_INTERVAL_S
        return True

    def learn(self, status: cluster.StatusResponse) -> None:
        """Remember the addresses in a node's answer."""
        self._named = [member.client_address for member in status.members if member.client_address]

    def add_named(self) -> None:
        """Also use the addresses that a node has named."""
        named = [target for target in self._named if target not in self.targets]
        self._named = []
        self.targets += named[: _TARGETS_MAX - len(self.targets)]


def may_follow(targets: Sequence[str], tls: Tls | None) -> bool:
    """Whether a client may connect to addresses that a node names.

    Only a node can prove the node key. With a certificate of an authority, another host could get the token.
    """
    is_remote = not any(target.startswith("unix:") for target in targets)
    return is_remote and (tls is None or bool(tls.server_name))
