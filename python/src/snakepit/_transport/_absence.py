"""Finds out that no cluster runs on this machine, long before a request reaches its time limit."""

from __future__ import annotations

import logging
import math
import os
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import grpc

from snakepit import _installation
from snakepit._transport import _status, _wording
from snakepit.errors import Unavailable

# A node opens its ports when its process starts. So if they refuse connections for this long, no node is
# starting.
ABSENT_AFTER_S: Final = 1.2
_LOOPBACK: Final = ("127.", "localhost:", "[::1]:")

logger: Final = logging.getLogger("snakepit")


class DefaultTargets(list[str]):
    """The addresses of a client to which nobody has named a cluster."""


class Absence:
    """Follows the failures of one request whose nodes have never answered.

    A service may start before the nodes that were named to it. So if `is_named`, and no person waits for the
    result, the request only warns and goes on until its time limit.
    """

    __slots__ = ("_clock", "_has_warned", "_is_named", "_refused_since", "_targets")

    def __init__(
        self, targets: Sequence[str], clock: Callable[[], float] = time.monotonic, *, is_named: bool = False
    ) -> None:
        self._is_named = is_named
        self._has_warned = False
        self._targets = targets
        self._clock = clock
        self._refused_since = clock()

    def check(self, error: grpc.RpcError, delay_s: float, *, is_last: bool) -> None:
        """Raise Unavailable if no cluster runs here. `delay_s` is the time until the next attempt."""
        now = self._clock()
        if not _wording.is_connection_refused(_status.from_rpc_error(error).message):
            # Something runs here.
            self._refused_since = math.inf
        elif now + delay_s - self._refused_since >= ABSENT_AFTER_S:
            if is_starting():
                self._refused_since = now
                return
            text = f"no cluster runs here: nothing listens at {', '.join(self._targets)}"
            if is_last or not self._is_named or is_interactive():
                raise Unavailable(text, hint=_installation.how_to_start_a_cluster()) from error
            if not self._has_warned:
                self._has_warned = True
                logger.warning("%s; still waiting; hint: %s", text, _installation.how_to_start_a_cluster())


def absence_of(targets: Sequence[str], *, may_wait: bool, is_named: bool = False) -> Absence | None:
    """An `Absence` if all nodes are on this machine. With `may_wait`, only the time limit ends a request."""
    if may_wait or not all(target.startswith(_LOOPBACK) for target in targets):
        return None
    return Absence(targets, is_named=is_named)


def is_interactive() -> bool:
    """Whether the program runs in a terminal or in a notebook."""
    return os.isatty(2) or "ipykernel" in sys.modules


def is_starting() -> bool:
    """Whether `snakepit cluster up` is preparing a cluster in the user's folder, which it locks meanwhile."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    folder = os.environ.get("SNAKEPIT_CLUSTER_DIR") or Path(state, "snakepit", "default")
    try:
        import fcntl

        with Path(folder, "lock").open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except (ImportError, OSError):
        return False
    return False
