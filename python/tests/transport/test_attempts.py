"""Tests of retries without a network: the choice of nodes, time limits and the end of retries."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import grpc
import pytest

from snakepit import errors
from snakepit._proto.snakepit_bridge_pb2 import PingRequest
from snakepit._transport import _attempts, _methods, _status
from snakepit._transport._attempts import POOL_TIMEOUT_S, Attempts

CODE = grpc.StatusCode


class Status(grpc.RpcError):
    def __init__(self, code: grpc.StatusCode, details: str = "", **trailers: str) -> None:
        self._code, self._details, self._trailers = code, details, trailers

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return self._details

    def trailing_metadata(self) -> Any:
        return tuple((f"x-snakepit-{key.replace('_', '-')}", value) for key, value in self._trailers.items())


def new_attempts(now: list[float], *, deduplicated: bool = True, budget_s: float = 30) -> Attempts:
    return Attempts(["a", "b", "c"], 1, budget_s, deduplicated=deduplicated, clock=lambda: now[0])


def test_nodes_are_tried_in_turn_with_backoff() -> None:
    attempts = new_attempts([0.0])
    order = []
    pauses = []
    for _ in range(6):
        order.append(attempts.target)
        pauses.append(attempts.delay_after(Status(CODE.UNAVAILABLE)))
    assert order == ["b", "c", "a", "b", "c", "a"]
    assert [bool(backoff_s) for backoff_s in pauses] == [False, False, True, False, False, True]


def outage_s(error: Status, ends_at: float, *, deduplicated: bool = True) -> float:
    """How long a request of a job is repeated if its attempt ends at this time."""
    now = [0.0]
    attempts = Attempts(
        ["a"],
        0,
        30,
        deduplicated=deduplicated,
        repeatable=True,
        more_time_s=lambda: min(30, ends_at - now[0]),
        clock=lambda: now[0],
    )
    while True:
        try:
            attempts.delay_after(error)
        except errors.SnakepitError:
            return now[0]
        now[0] += 1


def test_more_time_outlasts_an_outage_but_not_the_memory_of_the_nodes() -> None:
    assert outage_s(Status(CODE.UNAVAILABLE, done="no"), 3600) == 3600
    assert outage_s(Status(CODE.DEADLINE_EXCEEDED), 3600) == _attempts.REPEAT_MAX_S
    assert outage_s(Status(CODE.DEADLINE_EXCEEDED), 3600, deduplicated=False) == 30
    assert outage_s(Status(CODE.PERMISSION_DENIED), 3600) == 0


def test_newly_named_nodes_are_tried_without_a_pause() -> None:
    targets, named = ["a"], ["b", "c"]

    def add_named() -> None:
        targets.extend(named)
        named.clear()

    attempts = Attempts(targets, 0, 30, deduplicated=True, add_targets=add_named)
    steps = [(bool(attempts.delay_after(Status(CODE.UNAVAILABLE))), attempts.target) for _ in range(3)]
    assert steps == [(False, "b"), (False, "c"), (True, "a")]


def test_newly_named_nodes_are_next_wherever_the_round_began() -> None:
    targets = ["a", "b"]
    attempts = Attempts(targets, 1, 30, deduplicated=True, add_targets=lambda: targets.append("c"))
    steps = [(attempts.delay_after(Status(CODE.UNAVAILABLE)), attempts.target) for _ in range(2)]
    assert steps == [(0, "a"), (0, "c")]


def test_retry_is_marked_if_the_first_attempt_may_have_run() -> None:
    attempts = new_attempts([0.0])
    headers = (("x-snakepit-request-id", "1"),)
    attempts.delay_after(Status(CODE.UNAVAILABLE, done="no"))
    assert attempts.metadata(headers) == headers
    attempts.delay_after(Status(CODE.UNKNOWN))
    assert attempts.metadata(headers) == (*headers, ("x-snakepit-repeat", "yes"))


def test_known_leader_is_tried_next() -> None:
    attempts = new_attempts([0.0])
    attempts.delay_after(Status(CODE.UNAVAILABLE, leader="a"))
    assert attempts.target == "a"
    attempts.delay_after(Status(CODE.UNAVAILABLE, leader="elsewhere:1"))
    assert attempts.target == "b"
    attempts.delay_after(Status(CODE.UNAVAILABLE, leader="b"))
    assert attempts.target == "c"


def test_time_limit_covers_all_attempts() -> None:
    now = [0.0]
    attempts = new_attempts(now, budget_s=8)
    assert attempts.timeout_s() == _attempts.ATTEMPT_TIMEOUT_S
    now[0] = 5
    attempts.delay_after(Status(CODE.DEADLINE_EXCEEDED))
    assert attempts.timeout_s() == 3
    now[0] = 8
    with pytest.raises(errors.Unavailable) as caught:
        attempts.delay_after(Status(CODE.UNAVAILABLE, "no leader", done="no"))
    # The previous attempt may have been carried out.
    assert caught.value.maybe_done


@pytest.mark.parametrize(
    ("code", "deduplicated", "is_retried"),
    [
        (CODE.UNAVAILABLE, True, True),
        (CODE.UNAVAILABLE, False, False),
        (CODE.UNKNOWN, False, False),
        (CODE.UNKNOWN, True, True),
        (CODE.DEADLINE_EXCEEDED, True, True),
        (CODE.DEADLINE_EXCEEDED, False, False),
        (CODE.ABORTED, True, False),
        (CODE.INTERNAL, True, True),
        (CODE.INTERNAL, False, False),
    ],
)
def test_retryable_codes(code: grpc.StatusCode, deduplicated: bool, is_retried: bool) -> None:
    attempts = new_attempts([0.0], deduplicated=deduplicated)
    if is_retried:
        assert attempts.delay_after(Status(code)) == 0
    else:
        with pytest.raises(errors.SnakepitError):
            attempts.delay_after(Status(code))


def test_internal_errors_of_nodes_are_final_and_others_are_retried_a_few_times() -> None:
    with pytest.raises(errors.Unknown):
        new_attempts([0.0]).delay_after(Status(CODE.INTERNAL, done="maybe"))
    for attempts in (new_attempts([0.0]), new_call([0.0], 30, repeatable=True)):
        for _ in range(_attempts.BROKEN_MAX):
            attempts.delay_after(Status(CODE.INTERNAL))
        with pytest.raises(errors.Unknown):
            attempts.delay_after(Status(CODE.INTERNAL))


@pytest.mark.parametrize(
    ("size", "error", "limits_s"),
    [
        (10, Status(CODE.DEADLINE_EXCEEDED), [5, 5, 10, 20]),
        (81_920, Status(CODE.DEADLINE_EXCEEDED), [5, 15, 40, 90]),
        # These nodes have answered or are gone, so the link is not to blame.
        (81_920, Status(CODE.DEADLINE_EXCEEDED, done="maybe"), [5, 5, 5, 5]),
        (81_920, Status(CODE.UNAVAILABLE), [5, 5, 5, 5]),
    ],
)
def test_attempts_get_more_time_if_the_link_may_be_slow(
    size: int, error: Status, limits_s: list[int]
) -> None:
    attempts = Attempts(["a"], 0, 1000, deduplicated=True, request=PingRequest(message="x" * size))
    for number, limit_s in enumerate(limits_s):
        assert attempts.timeout_s() == pytest.approx(limit_s, abs=0.01)
        assert attempts.is_patient == (number > 0 and limits_s[-1] > 5)
        attempts.delay_after(error)


@pytest.mark.parametrize(("repeatable", "is_retried"), [(False, False), (True, True)])
def test_lost_call_is_retried_if_repeatable(repeatable: bool, is_retried: bool) -> None:
    attempts = Attempts(["a", "b"], 0, 30, deduplicated=False, repeatable=repeatable)
    assert attempts.delay_after(Status(CODE.UNAVAILABLE, "failed to connect")) == 0
    broke = Status(CODE.UNAVAILABLE, "Socket closed")
    if is_retried:
        assert attempts.delay_after(broke) > 0
    else:
        with pytest.raises(errors.Unavailable) as caught:
            attempts.delay_after(broke)
        assert caught.value.maybe_done


def test_definitely_lost_call_is_not_retried() -> None:
    attempts = Attempts(["a", "b"], 0, 30, deduplicated=False, repeatable=True)
    assert attempts.delay_after(Status(CODE.UNKNOWN, "worker died", error_kind="unknown", done="maybe")) == 0
    with pytest.raises(errors.Lost) as caught:
        attempts.delay_after(Status(CODE.UNKNOWN, "is lost", error_kind="lost", done="maybe"))
    assert caught.value.maybe_done


def test_open_circuit_is_tried_once_per_node() -> None:
    attempts = new_attempts([0.0], deduplicated=False)
    text = "its circuit is open; hint: the call did not run, retry after 1500 ms, or at once on another node"
    opened = Status(CODE.UNAVAILABLE, text, error_kind="circuit_open", done="no", retry_after_ms="1500")
    assert [attempts.delay_after(opened), attempts.delay_after(opened)] == [0, 0]
    with pytest.raises(errors.CircuitOpen) as caught:
        attempts.delay_after(opened)
    assert (caught.value.retry_after_s, caught.value.maybe_done) == (1.5, False)


@pytest.mark.parametrize(
    ("error", "kind", "maybe_done"),
    [
        (Status(CODE.PERMISSION_DENIED, "no", error_kind="denied", done="no"), errors.Denied, False),
        (Status(CODE.PERMISSION_DENIED, "no"), errors.Denied, False),
        (Status(CODE.ABORTED, "slow", error_kind="fell_behind"), errors.FellBehind, False),
        (Status(CODE.ABORTED, "other", error_kind="conflict"), errors.Conflict, False),
        (Status(CODE.UNAVAILABLE, "lost", done="maybe"), errors.Unavailable, True),
        (Status(CODE.UNAVAILABLE, "Socket closed", done="no"), errors.Unavailable, False),
        (Status(CODE.UNKNOWN, "odd", error_kind="something-new"), errors.Unknown, True),
        (Status(CODE.UNKNOWN, "ValueError: odd", error_kind="tool", done="maybe"), errors.ToolError, True),
        (Status(CODE.UNKNOWN, "is lost", error_kind="lost", done="maybe"), errors.Lost, True),
        (Status(CODE.FAILED_PRECONDITION, "gone", error_kind="worker_lost"), errors.WorkerLost, False),
        (Status(CODE.NOT_FOUND, "Program not found: variable"), errors.ProgramNotFoundError, False),
        (Status(CODE.NOT_FOUND, "no such tool", error_kind="not_found"), errors.NotFound, False),
    ],
)
def test_error_types_and_maybe_done(
    error: Status, kind: type[errors.SnakepitError], maybe_done: bool
) -> None:
    failure = _status.from_rpc_error(error)
    assert type(failure) is kind
    assert failure.maybe_done is maybe_done


def test_texts_beyond_ascii_are_binary_headers() -> None:
    metadata = (
        ("x-snakepit-principal", "Zoë"),
        ("x-snakepit-optimization-id", "a\nb"),
        ("x-snakepit-x", "ü"),
    )
    headers = _attempts.request_headers(_methods.PING, metadata[:2], metadata[2:], request_id="r 1")
    assert headers == (
        ("x-snakepit-arrays", "raw"),
        ("x-snakepit-principal-bin", "Zoë".encode()),
        ("x-snakepit-optimization-id-bin", b"a\nb"),
        ("x-snakepit-x-bin", "ü".encode()),
        ("x-snakepit-request-id", "r 1"),
    )


FULL = (
    "the queue of pool default is full, 1000 calls wait; hint: retry later, use another node, or add workers"
)
BUSY = Status(CODE.RESOURCE_EXHAUSTED, FULL, error_kind="exhausted", done="no", limit="queue_max")


def new_call(now: list[float], budget_s: float, *, repeatable: bool = False) -> Attempts:
    return Attempts(
        ["a", "b"],
        0,
        budget_s,
        deduplicated=False,
        repeatable=repeatable,
        runs_tool=True,
        clock=lambda: now[0],
    )


def repeat(delay_after: Callable[[Any], float], error: Any, now: list[float], attempt_s: float = 0) -> None:
    """Let all attempts fail with the same error."""
    while True:
        now[0] += attempt_s + delay_after(error)


@pytest.mark.parametrize(("budget_s", "end_s"), [(20.0, 20.0), (math.inf, POOL_TIMEOUT_S)])
def test_call_is_repeated_while_no_worker_is_free(budget_s: float, end_s: float) -> None:
    now = [0.0]
    with pytest.raises(errors.Exhausted, match="the queue of pool default is full"):
        repeat(new_call(now, budget_s).delay_after, BUSY, now)
    assert end_s - 0.2 < now[0] < end_s


@pytest.mark.parametrize(
    ("text", "done"),
    [("the session is bound to worker 1-default of pool default, which is busy", "no"), (FULL, "maybe")],
)
def test_other_refusals_are_final(text: str, done: str) -> None:
    with pytest.raises(errors.Exhausted):
        new_call([0.0], 20).delay_after(
            Status(CODE.RESOURCE_EXHAUSTED, text, error_kind="exhausted", done=done)
        )


def test_call_without_a_limit_gives_up_if_no_node_responds() -> None:
    now = [0.0]
    attempts = new_call(now, math.inf)
    assert attempts.timeout_s() is None
    with pytest.raises(errors.Unavailable):
        repeat(attempts.delay_after, Status(CODE.UNAVAILABLE, "failed to connect to all addresses"), now, 0.1)
    assert 28 < now[0] < 31


def test_idempotent_call_without_a_limit_ends_at_the_limit_of_its_pool() -> None:
    late = Status(CODE.DEADLINE_EXCEEDED, "the call's deadline has passed; hint: set a longer deadline")
    with pytest.raises(errors.Unknown) as caught:
        new_call([300.0], math.inf, repeatable=True).delay_after(late)
    assert caught.value.hint == "set a longer timeout_s"


def test_a_reported_timeout_is_final_only_for_tools() -> None:
    late = Status(CODE.DEADLINE_EXCEEDED, done="maybe")
    with pytest.raises(errors.Unknown):
        new_call([0.0], 3, repeatable=True).delay_after(late)
    assert new_attempts([0.0]).delay_after(late) == 0
    lagging = Status(CODE.DEADLINE_EXCEEDED, done="no")
    assert new_call([0.0], 300, repeatable=True).delay_after(lagging) == 0


@pytest.mark.parametrize(("refusals", "message"), [(1, "no leader"), (2, "no leader"), (3, "to connect")])
def test_the_error_of_a_node_is_preferred_until_that_node_is_gone(refusals: int, message: str) -> None:
    now = [0.0]
    attempts = new_attempts(now)
    refused = Status(CODE.UNAVAILABLE, "failed to connect to all addresses")
    attempts.delay_after(Status(CODE.UNAVAILABLE, "no leader", done="no"))
    for _ in range(refusals - 1):
        attempts.delay_after(refused)
    now[0] = 30
    with pytest.raises(errors.Unavailable, match=message):
        attempts.delay_after(refused)


def test_hint_of_a_call_that_may_have_run_names_the_way_to_repeat_it() -> None:
    def hint(status: Status, *, deduplicated: bool = False) -> str:
        with pytest.raises(errors.SnakepitError) as caught:
            new_attempts([0.0], deduplicated=deduplicated, budget_s=0).delay_after(status)
        return caught.value.hint

    reset = "Stream removed (recvmsg:Connection reset by peer (104))"
    assert "idempotency_key" in hint(Status(CODE.UNAVAILABLE, reset))
    assert hint(Status(CODE.UNAVAILABLE, done="no")) == errors.Unavailable.default_hint
    assert hint(Status(CODE.UNKNOWN, "lost; hint: look", done="maybe")) == "look"
    assert hint(Status(CODE.UNAVAILABLE, reset), deduplicated=True) == errors.Unavailable.default_hint
