"""Finds out for all connections of a client that a node has vanished.

A connection can't tell a dead node from a slow link, so its own timeouts are long. The watchdog can: a node
is dead if it ignores a ping while another node responds. Only waits that can continue on another node are
interrupted, so a wrong verdict costs a retry.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections.abc import Callable
from typing import Final

from snakepit._transport._channels import Tls
from snakepit._transport._http2.dialer import can_dial, start_thread
from snakepit._transport._http2.probe import Probe
from snakepit._transport._nodes import Nodes

# Waits are counted in ticks instead of elapsed time, so that a suspended program doesn't blame its node.
TICK_S: Final = 0.25
# A node is pinged after this many ticks without a response.
_PING_TICKS: Final = 4
# When the ping is this old, the other nodes are pinged too.
_SUSPECT_TICKS: Final = 8
# The thread ends after this many ticks without a wait.
_IDLE_TICKS: Final = 20

# Interrupts a wait, from the watchdog's thread.
Interrupt = Callable[[], object]

_WATCHDOGS: Final[weakref.WeakSet[Watchdog]] = weakref.WeakSet()


class Watchdog:
    """Watches the nodes that a client is waiting for, on a thread that only runs while it is needed."""

    def __init__(self, nodes: Nodes, tls: Tls | None) -> None:
        self._nodes = nodes
        self._tls = tls
        self._tick = 0
        self._closed = False
        self._reset()
        _WATCHDOGS.add(self)

    def begin(self, target: str, interrupt: Interrupt) -> object:
        """Register a wait for a node. Pass the result to `end`."""
        key = object()
        if self._nodes.has_several:
            self._waits[key] = (target, interrupt, self._tick)
            self._start()
        return key

    def end(self, key: object) -> None:
        """The wait is over."""
        self._waits.pop(key, None)

    def close(self) -> None:
        """End the thread, which closes its connections."""
        self._closed = True

    def _reset(self) -> None:
        self._waits: dict[object, tuple[str, Interrupt, int]] = {}
        self._probes: dict[str, Probe] = {}
        # Held while the thread runs. Nobody waits for it, so signal handlers can use the client.
        self._running = threading.Lock()

    def _start(self) -> None:
        if self._running.acquire(blocking=False) and not start_thread(self._run, "snakepit-watchdog"):
            self._running.release()

    def _run(self) -> None:
        idle_ticks = 0
        try:
            while idle_ticks < _IDLE_TICKS and not self._closed:
                time.sleep(TICK_S)
                self._check()
                idle_ticks = 0 if self._waits else idle_ticks + 1
        finally:
            while self._probes:
                self._probes.popitem()[1].close()
            self._running.release()
        # A wait may have begun since the last check.
        if self._waits and not self._closed:
            self._start()

    def _check(self) -> None:
        self._tick += 1
        for probe in self._probes.values():
            probe.poll(self._tick)
        waits = self._waits.copy().values()
        for target in {target for target, _, since in waits if self._tick - since >= _PING_TICKS}:
            if can_dial(target) and (successor := self._successor_of(target)):
                self._leave(target, successor)

    def _successor_of(self, target: str) -> str:
        """Another node that responds, if this one doesn't. Otherwise, an empty string."""
        asked_at = self._ping(target).asked_at
        if asked_at is None or self._tick - asked_at < _SUSPECT_TICKS:
            return ""
        others = (other for other in self._nodes.known if other != target and can_dial(other))
        suspected_at = asked_at + _SUSPECT_TICKS
        return next((other for other in others if self._ping(other).heard_at > suspected_at), "")

    def _ping(self, target: str) -> Probe:
        if (probe := self._probes.get(target)) is None:
            probe = self._probes[target] = Probe(target, self._tls)
        if self._tick - probe.sent_at >= _PING_TICKS:
            probe.ping(self._tick)
        return probe

    def _leave(self, target: str, successor: str) -> None:
        self._nodes.mark_dead(target, successor)
        self._probes.pop(target).close()
        for awaited, interrupt, _ in self._waits.copy().values():
            if awaited == target:
                interrupt()


def _reset_in_child() -> None:
    """A forked child has none of the other threads."""
    for watchdog in list(_WATCHDOGS):
        watchdog._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
