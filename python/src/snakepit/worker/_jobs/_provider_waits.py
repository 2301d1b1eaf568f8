"""How a job waits for a model provider: without using retries, with a reason, and blocked after a day.

A workflow keeps the beginning of such a wait in its step's retry entry. Any other job stores it as a step.
"""

from __future__ import annotations

import hashlib
import time
from typing import TYPE_CHECKING, Final

from snakepit._client._scope import Steps
from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._tools._durable import RetryLater
from snakepit._values import _encoding
from snakepit.errors import SnakepitError
from snakepit.worker._calls import _sealed_errors

if TYPE_CHECKING:
    from snakepit.worker._calls._invocation import Invocation

WAIT_MS_MAX: Final = 86_400_000
_BACKOFF_MS_MAX: Final = 600_000
_STEP: Final = "wait for provider"


class ProviderBusy(RetryLater):
    """A provider has refused a request for now. `message` is the provider's, without secrets."""

    def __init__(self, seconds: float | None = None, status: int = 429, message: str = "") -> None:
        super().__init__(seconds)
        self.status, self.message = status, message

    def __str__(self) -> str:
        return f"{self.status}: {self.message}" if self.message else str(self.status)


def answer_of(causes: list[BaseException], invocation: Invocation, *, is_sealed: bool = False) -> str:
    """What the job's reason may show of the provider's answer. Empty if these errors aren't only waits.

    Reasons are never encrypted, and some gateways quote the request. So a sealed job shows only the status.
    """
    busy = [cause for cause in causes if isinstance(cause, ProviderBusy)]
    if not busy or not all(isinstance(cause, RetryLater) for cause in causes):
        return ""
    if is_sealed or invocation.is_sealed or _sealed_errors.sealed_sources(invocation):
        return str(busy[0].status)
    return str(busy[0])


def pause_ms(asked_ms: int | None, first_ms: int, tries: int) -> int:
    """The pause after `tries` earlier tries. Its minimum grows, because each try adds events to the log."""
    if asked_ms is None:
        asked_ms = min(first_ms << min(40, tries), max(first_ms, _BACKOFF_MS_MAX))
    return min(WAIT_MS_MAX, max(asked_ms, min(_BACKOFF_MS_MAX, tries // 10 * 1000)))


def waiting_reason(answer: str) -> str:
    """The reason of a job that waits."""
    return f"waits for the model provider, which answered {answer}"


def blocked_reason(answer: str) -> str:
    """The reason of a job that has waited for `WAIT_MS_MAX`."""
    return (
        f"the model provider has refused a request for a day, and last answered {answer}; "
        "hint: raise the provider's limit or deploy another model, and then retry the job, or else cancel it"
    )


def plan(invocation: Invocation, asked_ms: int | None) -> int | None:
    """When a job that is no workflow tries again, in the cluster's time. None if it has waited for a day."""
    job = invocation.call.job
    now_ms = job.now_ms + int((time.monotonic() - invocation.received) * 1000)
    finished = invocation.steps.trail.finished.copy()
    # Most waits end after one pause, so only a repeated refusal is worth a request.
    if job.attempt > 1 and all(is_replayed for _, is_replayed in finished.values()):
        key = hashlib.sha256(b"".join([_STEP.encode(), *sorted(finished)])).digest()
        try:
            since_ms = invocation.callbacks.session(invocation)._sender.run(_since(invocation, key, now_ms))
        except SnakepitError:
            since_ms = now_ms
        if now_ms - since_ms >= WAIT_MS_MAX:
            return None
    first_ms = invocation.entry.retry_delay_ms
    return now_ms + pause_ms(asked_ms, 1000 if first_ms is None else first_ms, job.attempt - 1)


def _since(invocation: Invocation, key: bytes, now_ms: int) -> Steps[int]:
    """When the job began to wait at this point of its work."""
    stored = invocation.steps.stored
    if (found := (yield from stored.get(key))) is not None:
        return int(_encoding.decode(found.value, None))
    yield from stored.put(key, _STEP, StepResult(value=_encoding.encode(now_ms)[0]))
    return now_ms
