"""The attempts of one request: which node is next, how long to wait, and when to give up. No IO."""

from __future__ import annotations

import functools
import math
import os
import random
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc
from google.protobuf.message import Message

from snakepit._transport import _methods, _status
from snakepit._transport._absence import Absence
from snakepit._transport._methods import Headers, Metadata, Method
from snakepit.errors import CircuitOpen, SnakepitError

# The time limit of requests of clients that set none. A tool call without a limit looks as long for a node.
TIMEOUT_S: Final = 30.0
# The time limit of one attempt of a state call. After it, the next node gets the request with the same
# request id.
ATTEMPT_TIMEOUT_S: Final = 5.0
# After an attempt without an answer, the next one has the time that its request needs at this rate.
_SLOW_BYTES_PER_S: Final = 8 * 1024
# How often a request is repeated after a broken response. A server may also send nothing but such responses.
BROKEN_MAX: Final = 4
# A node reports the end of the time limit as CANCELLED if the request is not complete by then.
_LATE_CODES: Final = (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
# Nodes remember a request id for ten minutes. A later repetition could take effect a second time.
REPEAT_MAX_S: Final = 540.0
_PAUSE_MIN_S: Final = 0.02
_PAUSE_MAX_S: Final = 0.5

# The hint for a call that may have run, unless its node or its error has a better one.
_CHECK_FIRST: Final = "check whether it ran before you retry; an idempotency_key makes retries safe"

RAW_ARRAYS: Final[Metadata] = ((_methods.ARRAYS, "raw"),)

# How long to retry a call without a timeout while no worker is free. It matches a pool's default timeout.
POOL_TIMEOUT_S: Final = 300.0
_BUSY_DELAY_MIN_S: Final = 0.1
# With thousands of callers, shorter delays would keep the node busy rejecting them.
_BUSY_DELAY_MAX_S: Final = 4.0
# A retry with less time left than this can't succeed.
_REMAINING_MIN_S: Final = 0.05


def request_headers(method: Method[Any, Any], *parts: Metadata, request_id: str = "") -> Headers:
    """The headers of all attempts of a request.

    Later parts override earlier ones, and the method overrides all parts, because nodes read only the first
    header of a name.
    """
    constant = _constant_headers(*parts, method.metadata)
    if request_id:
        return constant + _methods.to_headers(((_methods.REQUEST_ID, request_id),))
    return (*constant, (_methods.REQUEST_ID, random_uuid()))


@functools.lru_cache(maxsize=256)
def _constant_headers(*parts: Metadata) -> Headers:
    merged = dict(pair for metadata in (RAW_ARRAYS, *parts) for pair in metadata)
    merged.pop(_methods.REQUEST_ID, None)
    return _methods.to_headers(tuple(merged.items()))


def random_uuid() -> str:
    """A UUID of version 4. The module `uuid` takes three times as long."""
    return as_uuid(os.urandom(16).hex())


def as_uuid(digits: str) -> str:
    """The UUID for 32 random hexadecimal digits."""
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


def budget_s(method: Method[Any, Any], *limits_s: float | None) -> float:
    """The time limit of a request: the first one that is set, or the default, which is infinite for tools."""
    for limit_s in limits_s:
        if limit_s is not None:
            return limit_s
    return math.inf if method.runs_tool else TIMEOUT_S


def backoff_s(attempt: int, targets: int) -> float:
    """The delay before an attempt: 0 within a round of nodes, exponential with jitter between rounds."""
    rounds, position = divmod(attempt, targets)
    if position:
        return 0.0
    delay_s: float = min(_PAUSE_MAX_S, _PAUSE_MIN_S * 2.0 ** min(rounds, 10))
    return delay_s * random.uniform(0.5, 1.0)  # noqa: S311


def _replace_hint(error: SnakepitError, hint: str) -> None:
    shown = f"hint: {error.hint}"
    error.__notes__ = [f"hint: {hint}" if note == shown else note for note in getattr(error, "__notes__", ())]
    error.hint = hint


class Attempts:
    """The attempts of one request, within one time limit. For tools, it may be infinite.

    They go to the nodes in turn, beginning at index `first`. If a node names the leader and the leader is one
    of `targets`, the leader is next. A request that is neither `deduplicated` nor `repeatable` is not
    repeated once it may have been carried out. If it `runs_tool`, a node's report of a timeout is final,
    and if it also `waits`, it is repeated while no worker is free.
    `absence` ends the attempts early if no cluster runs. `add_targets` may append to `targets` when
    none of them has answered. After each failure that may be an outage, `more_time_s` can extend the time
    limit: it returns the seconds from now. A request that `is_bound` to its node, as a tool's is, ends when
    that node gives it up, unless it has `more_time_s` to outlast outages.

    A slow link looks like a frozen node. So the first attempt is short, and later ones get the time that
    `request` needs on such a link. An attempt `is_patient` if its transport should also wait long for pings
    that are behind a large request: after such a failure, or if there will be no other attempt.
    """

    __slots__ = (
        "_absence",
        "_add_targets",
        "_at_most_once",
        "_attempt",
        "_attempt_timeout_s",
        "_broken",
        "_busy_backoff",
        "_clock",
        "_final_reasons",
        "_is_bound",
        "_is_deduplicated",
        "_maybe_done",
        "_more_time_s",
        "_node_errors",
        "_repeat_until",
        "_request",
        "_retryable_codes",
        "_runs_tool",
        "_targets",
        "_unreachable_since",
        "_was_late",
        "deadline",
        "index",
        "is_patient",
    )

    def __init__(
        self,
        targets: Sequence[str],
        first: int,
        budget_s: float,
        *,
        deduplicated: bool,
        repeatable: bool = False,
        runs_tool: bool = False,
        waits: bool = True,
        is_bound: bool = False,
        final_reasons: tuple[str, ...] = (),
        request: Message | None = None,
        absence: Absence | None = None,
        add_targets: Callable[[], None] | None = None,
        more_time_s: Callable[[], float] | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._targets = targets
        self._clock = clock
        self.deadline = clock() + budget_s
        self._attempt_timeout_s = ATTEMPT_TIMEOUT_S if deduplicated else budget_s
        self._at_most_once = not deduplicated and not repeatable
        self._retryable_codes = (
            _status.RETRYABLE_CODES if self._at_most_once else _status.RETRYABLE_IF_DEDUPLICATED
        )
        self._is_deduplicated = deduplicated
        self._is_bound = is_bound and more_time_s is None
        self._final_reasons = final_reasons
        self._request = request
        self._attempt = self._broken = 0
        self._maybe_done = self._was_late = False
        self.is_patient = self._at_most_once
        self._busy_backoff = BusyBackoff(budget_s, clock) if runs_tool and waits else None
        self._runs_tool = runs_tool
        # The errors of the nodes that have answered their latest attempt, oldest first.
        self._node_errors: dict[str, grpc.RpcError] = {}
        self._unreachable_since: float | None = None
        self._absence = absence
        self._add_targets = add_targets
        self._more_time_s = more_time_s
        self._repeat_until = math.inf
        self.index = first

    @property
    def target(self) -> str:
        """The node for this attempt."""
        return self._targets[self.index]

    @property
    def is_failover(self) -> bool:
        """Whether another attempt has failed before."""
        return self._attempt > 0

    @property
    def maybe_done(self) -> bool:
        """Whether an earlier attempt may have been carried out."""
        return self._maybe_done

    def metadata(self, headers: Headers) -> Headers:
        """`headers`, and a mark if an earlier attempt may have been carried out."""
        return (*headers, (_methods.REPEAT, "yes")) if self._maybe_done else headers

    def timeout_s(self) -> float | None:
        """The time limit of this attempt; None if only the node limits it."""
        limit_s = min(self.deadline - self._clock(), self._attempt_timeout_s)
        return None if math.isinf(limit_s) else limit_s

    def delay_after(self, error: grpc.RpcError) -> float:
        """Choose the next node and return the delay in seconds before the next attempt.

        Raises the error if a retry cannot help or the time is over. Its `maybe_done` covers all attempts.
        """
        exception, code = _status.from_rpc_error(error), _status.status_code(error)
        self._maybe_done = self._maybe_done or exception.maybe_done
        is_from_node = _status.DONE in _status.read_trailers(error)
        self._node_errors.pop(self.target, None)
        if is_from_node:
            self._node_errors[self.target] = error
        if (pause_s := self._pause_for_worker(exception, error)) is not None:
            return pause_s
        self._attempt += 1
        delay_s = backoff_s(self._attempt, len(self._targets))
        # Retries neither close an open circuit sooner nor change a certificate, but another node may differ.
        depends_on_node = isinstance(exception, CircuitOpen) or _status.is_untrusted(exception)
        tried_all_nodes = depends_on_node and self._attempt >= len(self._targets)
        is_given_up = self._is_bound and exception.reason == _status.NOT_READY
        is_given_up = is_given_up or exception.reason in self._final_reasons
        # A node gives up just before its caller. A retry within that margin would only start the tool again.
        has_run_tool = self._runs_tool and is_from_node and exception.maybe_done
        is_timed_out = has_run_tool and code is grpc.StatusCode.DEADLINE_EXCEEDED
        has_outcome = (
            tried_all_nodes or is_given_up or is_timed_out or isinstance(exception, _status.OUTCOMES)
        )
        is_unanswered = exception.maybe_done and not is_from_node
        # A proxy resets the stream if its node dies within the response.
        is_broken = is_unanswered and code is grpc.StatusCode.INTERNAL
        self._broken += is_broken
        may_pass = code in self._retryable_codes or (is_broken and self._broken <= BROKEN_MAX)
        is_final = has_outcome or not may_pass or (self._at_most_once and self._maybe_done)
        # If a tool is slow, more time would only run it again and again.
        if self._is_deduplicated or code is grpc.StatusCode.UNAVAILABLE:
            self._extend()
        is_last = is_final or self._clock() + delay_s >= self._give_up_at(error)
        if self._absence is not None and not is_final:
            self._absence.check(error, delay_s, is_last=is_last)
        if is_last:
            if not is_final and not exception.maybe_done and self._node_errors:
                # A node's answer says more than a failure to connect to another one.
                _, error = self._node_errors.popitem()
                exception = _status.from_rpc_error(error)
            exception.maybe_done = self._maybe_done
            if self._at_most_once and self._maybe_done and exception.hint == exception.default_hint:
                _replace_hint(exception, _CHECK_FIRST)
            raise exception from error
        if is_unanswered:
            self._allow_for_slow_link(error)
        if self._add_targets is not None and self._attempt >= len(self._targets):
            known = len(self._targets)
            self._add_targets()
            if len(self._targets) > known:
                # The round goes on with the new nodes.
                delay_s, self.index = 0.0, known - 1
        self.index = self._next(_status.read_trailers(error).get(_status.LEADER, ""))
        return delay_s

    def _pause_for_worker(self, exception: SnakepitError, error: grpc.RpcError) -> float | None:
        """The delay if no worker was free. Raises that refusal once the time is over."""
        if self._busy_backoff is None:
            return None
        if not _status.is_busy(exception):
            if not self._maybe_done:
                self._busy_backoff.check_timeout(error)
            return None
        pause_s = self._busy_backoff.pause_s(exception)
        if pause_s is None:
            raise exception from error
        self._unreachable_since = None
        self.index = self._next("")
        return pause_s

    def _extend(self) -> None:
        if self._more_time_s is not None:
            now = self._clock()
            if self._maybe_done:
                self._repeat_until = min(self._repeat_until, now + REPEAT_MAX_S)
            self.deadline = max(self.deadline, min(now + self._more_time_s(), self._repeat_until))

    def _allow_for_slow_link(self, error: grpc.RpcError) -> None:
        if not self._is_deduplicated:
            # These attempts have no limit of their own, so a ping may have ended this one.
            self.is_patient = True
        elif _status.status_code(error) in _LATE_CODES:
            self.is_patient = True
            if self._was_late:
                # Many small requests can fill a link too.
                self._attempt_timeout_s *= 2
            self._was_late = True
            if _status.has_begun_response(error):
                self._attempt_timeout_s = math.inf
            elif self._request is not None and (size := self._request.ByteSize()) >= _SLOW_BYTES_PER_S:
                self._attempt_timeout_s += size / _SLOW_BYTES_PER_S

    def _give_up_at(self, error: grpc.RpcError) -> float:
        if not math.isinf(self.deadline):
            return self.deadline
        now = self._clock()
        if _status.status_code(error) is grpc.StatusCode.DEADLINE_EXCEEDED:
            # The pool's time limit has passed. Another attempt would have the whole time again.
            return now
        if self._unreachable_since is None:
            self._unreachable_since = now
        return self._unreachable_since + TIMEOUT_S

    def _next(self, leader: str) -> int:
        if leader in self._targets and leader != self.target:
            return self._targets.index(leader)
        return (self.index + 1) % len(self._targets)


class BusyBackoff:
    """Exponential backoff for a call rejected because no worker is free. `budget_s` may be infinite."""

    __slots__ = ("_clock", "_deadline", "_refusal", "_refusals")

    def __init__(self, budget_s: float, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._deadline = clock() + (POOL_TIMEOUT_S if math.isinf(budget_s) else budget_s)
        self._refusals = 0
        self._refusal: SnakepitError | None = None

    def check_timeout(self, cause: BaseException | None) -> None:
        """Raise the last refusal if a call that never ran has timed out, because more time may not help."""
        if _status.status_code(cause) is grpc.StatusCode.DEADLINE_EXCEEDED and self._refusal is not None:
            raise self._refusal from cause

    def pause_s(self, refusal: SnakepitError) -> float | None:
        """The delay before the next attempt, or None after the deadline."""
        self._refusal = refusal
        remaining_s = self._deadline - self._clock()
        if remaining_s < _REMAINING_MIN_S:
            return None
        pause_s: float = min(_BUSY_DELAY_MAX_S, _BUSY_DELAY_MIN_S * 2.0 ** min(self._refusals, 10))
        self._refusals += 1
        # Retry more often near the deadline, to use the remaining time.
        return min(pause_s, remaining_s / 2) * random.uniform(0.5, 1.0)  # noqa: S311
