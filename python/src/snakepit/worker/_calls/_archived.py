"""Lets a job wait without its slot for old events that its node can't read.

Its requests would otherwise be retried until the archive is back.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._transport._methods import A, Method, Q

# The reason of such errors.
REASON: Final = "archived"
WAITS: Final = "waits for archived events that its node cannot read; hint: see `snakepit doctor`"
_PAUSE_S_MAX: Final = 600


def failing_fast(method: Method[Q, A]) -> Method[Q, A]:
    """The method, without retries after these errors."""
    return replace(method, final_reasons=(REASON,))


def pause_ms(job: JobAttempt) -> int:
    """The pause grows, because each attempt adds events to the log, and counts as a postponement."""
    return 1000 * min(job.attempt, _PAUSE_S_MAX)
