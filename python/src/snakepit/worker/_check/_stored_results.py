"""Finds the stored results of a job's steps, and the classes that can't load them anymore."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from snakepit._proto.events_v1_pb2 import JobEntryRecorded
from snakepit._proto.session_v1_pb2 import LoadJournalResponse, PutStepRequest, StepResult
from snakepit._values._misfit import MisfitError
from snakepit.worker._calls._step_writes import StoredWrites
from snakepit.worker._jobs._steps import Step

_ENCRYPTED: Final = b"snakepit-sealed/"
_WRITES: Final = b'{"versions":{"__snakepit_bytes__":'
# The beginnings of the reasons that name a class. The rest of a reason may quote values.
_CLASS: Final = re.compile(
    r"(?:is (?:not|no longer) a valid|would lose its field \w+ as a|has the class"
    r"|lacks the new field \w+, because) ([\w.<>]+(?::[\w.<>]+)?)"
)
_ANY_CLASS: Final = "its class or annotation"
_HINT: Final = "keep its old fields and give new ones a default, or roll back"


class Stored(NamedTuple):
    """A result, and the steps that have the name under which it is stored."""

    name: str
    steps: Sequence[Step]
    result: StepResult


def of_durable_job(results: Sequence[bytes], steps: Mapping[str, Sequence[Step]]) -> Iterator[Stored]:
    """The results of `OpenJob` whose steps exist."""
    for stored in map(PutStepRequest.FromString, results):
        if stored.step in steps:
            has_writes = stored.result.binary_value.startswith(_WRITES)
            result = StoredWrites(stored.result).result if has_writes else stored.result
            yield Stored(stored.step, steps[stored.step], result)


def of_journal(journal: LoadJournalResponse, steps: Mapping[str, Sequence[Step]]) -> Iterator[Stored]:
    """The same for a workflow, whose entries name steps without their modules."""
    by_name: dict[str, list[Step]] = {}
    for step in (it for namesakes in steps.values() for it in namesakes):
        by_name.setdefault(step.short_name, []).append(step)
    for entry in (JobEntryRecorded.FromString(it.entry) for it in journal.entries):
        is_result = (entry.kind, entry.outcome) == ("step", "ok") and not entry.result.startswith(_ENCRYPTED)
        if is_result and entry.operation in by_name:
            yield Stored(entry.operation, by_name[entry.operation], StepResult.FromString(entry.result))


def find_unloadable(stored: Stored) -> str:
    """Why no step of its name can load a result; empty if one can."""
    for step in stored.steps:
        try:
            step.values.results.read(stored.result)
        except Exception as error:
            reason = f"the stored result of step {stored.name} no longer fits {_ANY_CLASS}; hint: {_HINT}"
            reason = name_class(reason, error)
        else:
            return ""
    return reason


def name_class(reason: str, error: object) -> str:
    """The reason why a result can't be loaded, with the class that has caused `error`."""
    misfit = error.__context__ if isinstance(error, Exception) else None
    if not isinstance(misfit, MisfitError) or not (match := _CLASS.match(misfit.reason)):
        return reason
    if not misfit.reason.startswith("has the class"):
        return reason.replace(_ANY_CLASS, f"the class {match[1]}")
    moved = f"has the class {match[1]}, which is gone; hint: keep that class importable, or roll back"
    return reason.replace(f"no longer fits {_ANY_CLASS}; hint: {_HINT}", moved)
