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


class Nodes:
    """The addresses that a client uses, and others that a node has named.

    `targets` begins with the configured addresses. The client may be unable to reach the others,
    so they follow only when none of the known ones works. No address is removed, so an index stays valid.
    """

    __slots__ = ("_ask_after", "_clock", "_finds_nodes", "_named", "configured", "targets")

    def __init__(
        self, configured: Sequence[str], *, finds_nodes: bool, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.configured = tuple(configured)
        self.targets = list(configured)
        self._finds_nodes = finds_nodes
        self._clock = clock
        self._ask_after = clock()
        self._named: list[str] = []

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
