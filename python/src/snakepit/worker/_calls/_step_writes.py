"""What a step has done to its tool's transaction, and how that is stored with its result."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._client._draft import Draft, Operation, Written
from snakepit._proto.session_v1_pb2 import CommitRequest, StepResult, Submit
from snakepit._values import _encoding


@dataclass(slots=True)
class StepWrites:
    """Collects the operations of a running step, including those of the steps that it calls."""

    # A generator starts a new batch after each item, because its reader may write in between.
    batches: list[list[Operation]] = field(default_factory=lambda: [[]])
    # The keys of the steps that made them.
    authors: set[bytes] = field(default_factory=set)
    reads: set[str] = field(default_factory=set)
    # The uncommitted changes that the step has overwritten.
    replaced: dict[str, Written] = field(default_factory=dict)

    def add(self, operation: Operation, draft: Draft) -> None:
        """Record an operation that `draft` is about to apply."""
        self.batches[-1].append(operation)
        if isinstance(operation, tuple):
            self.replaced.setdefault(operation[0], draft.pending(operation[0]))

    def pack(self, result: StepResult, draft: Draft) -> StepResult:
        """Put a line of JSON before the result's binary part. The job's timeline still shows its value."""
        changes = (it for batch in self.batches for it in batch if isinstance(it, tuple))
        updated = {name for name, change in changes if change.replaces and name in self.reads}
        header = {
            "versions": draft.check().SerializeToString(),
            "bases": [[name, _fingerprint(self.replaced[name])] for name in sorted(updated)],
            "authors": sorted(self.authors),
            "batches": [[_encode(operation) for operation in batch] for batch in self.batches],
        }
        binary = _encoding.encode_json(header) + b"\n" + result.binary_value
        return StepResult(value=result.value, binary_value=binary)


class StoredWrites:
    """Reads what `StepWrites.pack` has stored."""

    def __init__(self, stored: StepResult) -> None:
        line, _, binary = stored.binary_value.partition(b"\n")
        header = _encoding.decode_json(line)
        self.result = StepResult(value=stored.value, binary_value=binary)
        # All that the transaction had read, because a closure can hand any of it to the step.
        self.versions = CommitRequest.FromString(header["versions"])
        # For each variable that the step read and overwrote, the uncommitted changes that it built on.
        self.bases: dict[str, bytes] = dict(header["bases"])
        self.authors: list[bytes] = header["authors"]
        self.batches = [[_decode(operation) for operation in batch] for batch in header["batches"]]

    def fits(self, draft: Draft) -> bool:
        """False if a replay would undo an update by the tool itself, such as that of a concurrent step."""
        return all(_fingerprint(draft.pending(name)) == base for name, base in self.bases.items())


def _fingerprint(change: Written) -> bytes:
    return hashlib.sha256(_encoding.encode_json(_encode(("", change)))).digest()


def _encode(operation: Operation) -> dict[str, Any]:
    if isinstance(operation, Submit):
        return {"submit": operation.SerializeToString()}
    name, change = operation
    if change.value is not None:
        return {"name": name, "set": change.value[0].SerializeToString(), "binary": change.value[1]}
    if change.amount is not None:
        return {"name": name, "add": change.amount.SerializeToString()}
    items = [item.SerializeToString() for item in change.items]
    return {"name": name, "delete": change.deleted, "items": items, "keep": change.keep}


def _decode(fields: dict[str, Any]) -> Operation:
    if "submit" in fields:
        return Submit.FromString(fields["submit"])
    if "set" in fields:
        change = Written(value=(WireAny.FromString(fields["set"]), fields["binary"]))
    elif "add" in fields:
        change = Written(amount=WireAny.FromString(fields["add"]))
    else:
        items = [WireAny.FromString(item) for item in fields["items"]]
        change = Written(deleted=fields["delete"], items=items, keep=fields["keep"])
    return fields["name"], change
