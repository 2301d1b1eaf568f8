"""A connection that only carries pings, so that they never wait behind a large message."""

from __future__ import annotations

import contextlib
import math

from snakepit._transport import _wording
from snakepit._transport._channels import Tls
from snakepit._transport._http2.dialer import Dial, Dialer
from snakepit._transport._http2.failure import NotBegun
from snakepit._transport._http2.link import Link


class Probe:
    """Pings one node without blocking. A handshake counts as a ping. The caller chooses the unit of time."""

    def __init__(self, target: str, tls: Tls | None) -> None:
        self._dialer = Dialer(target, tls, message_bytes_max=0)
        self._dial: Dial | None = None
        self._link: Link | None = None
        # The oldest unanswered ping, the latest ping, and the latest answer.
        self.asked_at: float | None = None
        self.sent_at = self.heard_at = -math.inf

    def ping(self, now: float) -> None:
        """Ask for a sign of life."""
        self.sent_at = now
        if self.asked_at is None:
            self.asked_at = now
        if self._link is not None:
            self._link.connection.ping()
            self._link.send()
        elif self._dial is None:
            with contextlib.suppress(NotBegun):
                self._dial = self._dialer.start()

    def poll(self, now: float) -> None:
        """Handle what has arrived, including the node's own pings."""
        if self._dial is not None and self._dial.result.done():
            result = self._dial.result.result()
            self._dial = None
            if isinstance(result, Link):
                self._link = result
                self._hear(now)
            elif _wording.is_connection_refused(result):
                # The machine is up. A node that shuts down still finishes its requests.
                self.asked_at = None
        if self._link is not None:
            if self._link.receive():
                self._hear(now)
            self._link.send()
            if not self._link.connection.is_open:
                self.close()

    def close(self) -> None:
        """Close the connection. The next ping opens a new one."""
        if self._link is not None:
            self._link.close()
        self._link = self._dial = None

    def _hear(self, now: float) -> None:
        self.heard_at = now
        self.asked_at = None
