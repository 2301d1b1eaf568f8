"""A chat's history as a pure function of its saved messages, its checkpoints, and the current turn.

Every tool call that has started appears exactly once, with its outcome, unless its turn was replaced.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NotRequired, TypedDict

from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid
from snakepit.integrations._pydantic_ai.messages import (
    FAILED,
    QUESTION_ID,
    STOPPED,
    Message,
    Part,
    call_key,
    last_response,
    open_calls,
    question_id,
    request_of,
    response_key,
    result_of,
    with_metadata,
)

SUPERSEDED: Final = "The user sent a new message instead of approving."
_STOPPED: Final = "The user stopped this call, which may have taken effect."
_NOT_STARTED: Final = "The user stopped the answer before this call ran."
_UNKNOWN: Final = "The turn failed during this call, which may have taken effect."
# The key in a response's metadata that has the ids of its calls that needed approval.
_APPROVALS: Final = "approvals"


class Checkpoint(TypedDict):
    """The progress of a turn that hasn't committed."""

    # The id and the idempotency key of its job.
    job: str
    key: str
    # How many messages the turn has, and those that its earlier checkpoints lack.
    end: int
    new: list[Message]
    # Results that aren't in a message yet, because other calls are still running. The keys are `call_key`s.
    results: NotRequired[dict[str, Part]]


@dataclass(frozen=True, kw_only=True)
class Turn:
    """What a caller asks for: an answer to a question, or to continue after deciding the pending calls."""

    # The idempotency key of its job.
    key: str
    caller: str
    may_approve: bool
    question_id: str | None = None
    replaces: bool = False
    # The approval id that the caller has sent for each call id.
    approvals: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True)
class Outcome:
    """How an attempt has ended: its messages, and the ids of the calls that now need approval."""

    messages: list[Message]
    is_stopped: bool = False
    pending: Sequence[str] = ()
    # As in a checkpoint. A stop can come between a tool's return and its message.
    results: Mapping[str, Part] = field(default_factory=dict)


@dataclass(frozen=True)
class History:
    """A history has the first `kept` saved messages, followed by the other fields in this order."""

    kept: int
    # The turns of other jobs that have failed.
    recovered: list[Message]
    # The results of the pending calls that the turn's question denies.
    denials: list[Message] = field(default_factory=list)
    turn: list[Message] = field(default_factory=list)


def reconcile(
    saved: list[Message],
    checkpoints: Sequence[Checkpoint],
    turn: Turn | None = None,
    outcome: Outcome | None = None,
) -> History:
    """The history that a reader sees, that a `turn` starts from, or that it commits after its `outcome`.

    `saved` has at least the last turn, or all turns if one is replaced. Raises if the turn isn't allowed.
    """
    messages = list(saved)
    # A turn may have been retried after a later one failed, so its checkpoints need not be adjacent.
    by_job: dict[str, list[Checkpoint]] = {}
    for checkpoint in checkpoints:
        by_job.setdefault(checkpoint["key"], []).append(checkpoint)
    own = by_job.pop(turn.key, []) if turn else []
    for failed in by_job.values():
        messages += _failed_turn(messages, failed)
    if turn is None:
        return History(len(saved), messages[len(saved) :])

    if turn.replaces:
        messages = _rewind(messages, turn)
    _check(messages, turn)
    denials = [] if turn.question_id is None else _close(messages, "denied", SUPERSEDED, {})
    added = [] if outcome is None else _finished_turn(messages + denials, own, outcome)
    return History(min(len(saved), len(messages)), messages[len(saved) :], denials, added)


def unrecorded(messages: list[Message], own: Sequence[Checkpoint]) -> list[Message]:
    """The messages of a running turn that its checkpoints lack."""
    recorded = {None, *map(response_key, _recorded(own))}
    end = own[-1]["end"] if own else 0
    # After a deploy, a retry can get other responses than the earlier attempts.
    start = next((index for index, it in enumerate(messages[:end]) if response_key(it) not in recorded), end)
    return messages[start:]


def _rewind(messages: list[Message], turn: Turn) -> list[Message]:
    ids = list(map(question_id, messages))
    if turn.question_id not in ids:
        return messages
    start = ids.index(turn.question_id)
    if not turn.may_approve and _has_approved_call(messages[start:]):
        # The approver would be asked again, and would see no sign of the first call.
        raise mark_final(PermissionError(f"{turn.caller} may not replace an approved tool call"))
    return messages[:start]


def _has_approved_call(messages: list[Message]) -> bool:
    asked: list[str] = []
    for message in messages:
        if message["kind"] == "response":
            asked = (message.get("metadata") or {}).get(_APPROVALS, [])
        elif any(
            it.get("tool_call_id") in asked and it.get("outcome") != "denied" for it in message["parts"]
        ):
            return True
    return False


def _check(messages: list[Message], turn: Turn) -> None:
    if turn.question_id is not None:
        if f"{turn.question_id}-{turn.key}" in map(question_id, messages):
            # This retry would save its calls a second time.
            raise mark_final(Invalid("a later turn has been saved, so send this question as a new message"))
        return
    if not turn.may_approve:
        raise mark_final(PermissionError(f"{turn.caller} may not answer approvals"))
    pending = open_calls(messages)
    for call_id, approval_id in turn.approvals.items():
        if call_id not in pending or approval_id != call_key(messages, call_id):
            raise mark_final(Invalid("the approval is for a call that is no longer pending"))


def _failed_turn(before: list[Message], checkpoints: list[Checkpoint]) -> list[Message]:
    messages = _recorded(checkpoints)
    if messages and question_id(messages[0]) is not None:
        # The original id is still in use if the question was regenerated, or is sent again.
        new_id = f"{question_id(messages[0])}-{checkpoints[0]['key']}"
        question = with_metadata(messages[0], QUESTION_ID, new_id)
        # No pending call has started, because its approval would have left an earlier checkpoint.
        messages = [*_close(before, "denied", SUPERSEDED, {}), question, *messages[1:]]
    known = _known_results(before, checkpoints)
    messages = _close_earlier_calls(before, messages, known)
    messages += _close(before + messages, "interrupted", _UNKNOWN, known)
    if messages:
        messages[-1] = with_metadata(messages[-1], FAILED, value=True)
    return messages


def _finished_turn(before: list[Message], own: list[Checkpoint], outcome: Outcome) -> list[Message]:
    known = {**_known_results(before, own), **outcome.results}
    messages = _close_earlier_calls(before, _with_earlier_attempts(outcome, _recorded(own)), known)
    if outcome.is_stopped:
        text = _NOT_STARTED if _is_cut_short(last_response(messages), own) else _STOPPED
        messages = messages + _close(before + messages, "interrupted", text, known)
        return [*messages[:-1], *(with_metadata(it, STOPPED, value=True) for it in messages[-1:])]
    # Once they are answered, these calls look like any other.
    asking = last_response(messages) if outcome.pending else None
    return [with_metadata(it, _APPROVALS, list(outcome.pending)) if it is asking else it for it in messages]


def _is_cut_short(response: Message | None, own: list[Checkpoint]) -> bool:
    """Whether a stop came while the model was writing this response, and no attempt has started its calls."""
    if response is None or response.get("state") != "interrupted":
        return False
    return response_key(response) not in map(response_key, _recorded(own))


def _with_earlier_attempts(outcome: Outcome, recorded: list[Message]) -> list[Message]:
    """Add the calls that the last attempt hasn't replayed, because it was stopped or took another path."""
    messages = outcome.messages
    replayed = set(map(response_key, messages))
    common: set[str | None] = {None}
    missing: list[Message] = []
    is_missing = False
    for message in recorded:
        if message["kind"] == "response":
            is_missing = response_key(message) not in replayed
        if is_missing:
            missing.append(message)
        elif not missing:
            common.add(response_key(message))
    if not missing:
        return messages
    if outcome.is_stopped and messages and messages[-1]["kind"] == "response":
        # It may be the first half of a recorded response.
        is_partial = response_key(messages[-1]) not in map(response_key, recorded)
        messages = messages[:-1] if is_partial else messages
    fork = next((index for index, it in enumerate(messages) if response_key(it) not in common), len(messages))
    return messages[:fork] + missing + messages[fork:]


def _recorded(checkpoints: Sequence[Checkpoint]) -> list[Message]:
    return [message for checkpoint in checkpoints for message in checkpoint["new"]]


def _known_results(before: list[Message], checkpoints: list[Checkpoint]) -> dict[str, Part]:
    known = {key: part for it in checkpoints for key, part in it.get("results", {}).items()}
    messages = list(before)
    for message in _recorded(checkpoints):
        messages.append(message)
        if message["kind"] == "request":
            known.update((call_key(messages, part.get("tool_call_id")), part) for part in message["parts"])
    return known


def _close_earlier_calls(
    before: list[Message], added: list[Message], known: Mapping[str, Part]
) -> list[Message]:
    """Insert the results that are missing before each response."""
    messages = list(before)
    for message in added:
        if message["kind"] == "response":
            messages += _close(messages, "interrupted", _UNKNOWN, known)
        messages.append(message)
    return messages[len(before) :]


def _close(
    messages: list[Message], outcome: Literal["denied", "interrupted"], text: str, known: Mapping[str, Part]
) -> list[Message]:
    """A message with results for the open calls, if there are any. Otherwise they would look pending."""
    parts = [
        known.get(call_key(messages, call_id)) or result_of(messages, call_id, outcome, text)
        for call_id in open_calls(messages)
    ]
    return [request_of(parts)] if parts else []
