"""Reads and writes the stored steps of a job, and skips the lookups that can't find anything.

A lookup also stops an attempt that has ended, or whose subject was erased, before its step has an effect.
So it is skipped only if the node has just confirmed the attempt, by starting it or by accepting a request.
So the window in which such a step can still begin grows by at most `FRESH_S`.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Sequence
from typing import Any

from snakepit._client._scope import CLUSTER_SCOPE, Steps
from snakepit._proto.session_v1_pb2 import GetStepRequest, PutStepRequest, Signal, StepResult
from snakepit._proto.worker_v1_pb2 import JobAttempt
from snakepit._running import current
from snakepit._transport import _methods

FRESH_S = 0.01


class StoredSteps:
    """What one run knows about its job's steps. Safe to share between threads."""

    def __init__(self, job: JobAttempt, received: float) -> None:
        # Nodes send no count if the previous run of this attempt may still store a step.
        self.is_counted = job.HasField("stored_steps")
        self._earlier_count = job.stored_steps
        self._earlier_keys: set[bytes] = set()
        # Includes the keys of failed and cancelled requests, which may still commit.
        self._own_keys: set[bytes] = set()
        self._confirmed_at = received
        # For the results that this run has loaded: the other sessions that their steps had read.
        self.sources: dict[bytes, list[str]] = {}
        # A step that must be stored before any other, but not if there is no other.
        self.marker: PutStepRequest | None = None

    @property
    def has_earlier_steps(self) -> bool:
        """Whether earlier runs may have stored any step."""
        return not self.is_counted or self._earlier_count > 0

    @property
    def knows_all_keys(self) -> bool:
        """Whether this run has found every step that earlier runs have stored."""
        return self.is_counted and len(self._earlier_keys) >= self._earlier_count

    def require_lookup(self) -> None:
        """Make the next step ask the node, because the attempt may be ending."""
        self._confirmed_at = -math.inf

    def get(self, key: bytes) -> Steps[StepResult | None]:
        """The result that is stored under a key."""
        is_new = self.knows_all_keys and key not in self._earlier_keys and key not in self._own_keys
        if is_new and time.monotonic() - self._confirmed_at < FRESH_S:
            return None
        response = yield CLUSTER_SCOPE.call(_methods.GET_STEP, GetStepRequest(digest=key), lambda it: it)
        self._confirmed_at = time.monotonic()
        result: StepResult | None = response.result if response.HasField("result") else None
        if response.sources:
            self.sources[key] = list(response.sources)
        if result is not None and key not in self._own_keys:
            self._earlier_keys.add(key)
        return result

    def put(
        self,
        key: bytes,
        name: str,
        result: StepResult,
        consumed: Signal | None = None,
        *,
        sources: Sequence[str] = (),
    ) -> Steps[bool]:
        """Store a result. Returns whether the key already had one, which it keeps."""
        self._own_keys.add(key)
        if (marker := self.marker) is not None:
            yield CLUSTER_SCOPE.call(_methods.PUT_STEP, marker, lambda it: it)
            self.marker = None
        request = PutStepRequest(digest=key, step=name, result=result, consumed=consumed, sources=sources)
        existed: bool = yield CLUSTER_SCOPE.call(_methods.PUT_STEP, request, lambda it: it.existed)
        self._confirmed_at = time.monotonic()
        return existed


def _stop_counting() -> None:
    """After a fork, neither process knows which steps the other has stored."""
    call: Any = current.get()
    if (steps := getattr(call, "steps", None)) is not None:
        steps.stored.is_counted = False


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_stop_counting)
