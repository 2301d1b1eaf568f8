"""The questions of workflows, and their answers."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from snakepit._proto import session_v1_pb2 as pb
from snakepit._values import _tool_values


@dataclass(frozen=True, slots=True)
class Question:
    """An open question of a workflow. Pass its `id` to `Job.answer`.

    `value` is what the workflow has asked. Principals that match one of the globs in `by` can answer until
    `deadline`.
    """

    id: int
    value: Any
    by: tuple[str, ...]
    deadline: datetime


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of `Session.ask`. It is truthy only if `value` is exactly True.

    `by` is the principal that answered. After a timeout it is empty, and `value` is the default.
    """

    value: Any
    by: str

    def __bool__(self) -> bool:
        return self.value is True


def question_of(message: pb.Question) -> Question:
    """Decode a question."""
    value = _tool_values.decode(message.value.value, message.value.binary_value or None)
    return Question(
        message.id, value, tuple(message.by), datetime.fromtimestamp(message.deadline_ms / 1000, UTC)
    )
