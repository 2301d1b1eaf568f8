"""Verifies a receipt: the events of one session, each with a proof that the log has it."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, BinaryIO, Final

from . import _note, _removals, _tree, _wire
from ._documents import Json, NotJson, difference, format_json, from_base64, from_hash, has_surrogate
from ._export import LINE_BYTES_MAX, ExpectedCheckpoint
from ._fault import Fault, Newer
from ._key import Key, signer
from ._line import parse_line, readable_event

FORMAT: Final = "snakepit-receipt/1"
# The statement of a rewritten log also has its removals, which older verifiers must not overlook.
FORMAT_WITH_REMOVALS: Final = "snakepit-receipt/2"
OMITS: Final = "events that sessions share, such as batches of calls, and the settings of pools"
_HEADER_FIELDS: Final = {"format", "omits", "statement", "checkpoint", "consistency"}
_START: Final = re.compile(rb'\{\s*"format":\s*"snakepit-receipt/')

# The readable fields of an event, as computed from its bytes.
Event = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Statement:
    """What the node has signed: a tree, and the events that the session has in it."""

    origin: str
    size: int
    root: bytes
    time_ms: int
    session: str
    events: int
    position: int
    revision: int
    releases: tuple[str, ...]
    removals: tuple[_removals.Removal, ...]


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result for a valid receipt."""

    statement: Statement
    # The reader's own checkpoints, which the receipt's log extends.
    compared: tuple[ExpectedCheckpoint, ...]
    signed_by: str | None
    # The code identities in its events for which the statement has no release.
    other_code: tuple[str, ...]


def is_receipt(start: bytes) -> bool:
    """Whether a file that begins with these bytes is meant to be a receipt."""
    return _START.match(start) is not None


def verify(
    file: BinaryIO,
    keys: Sequence[Key],
    checkpoints: Mapping[str, str],
    on_event: Callable[[Event], None] | None = None,
) -> Receipt:
    """Verify a receipt, also against the reader's checkpoints by label. Raises Fault or Unusable.

    `on_event` gets the events as they are read, so don't show them until this function has returned.
    """
    header = _object(file.readline(LINE_BYTES_MAX), "the header")
    if header.get("format") not in (FORMAT, FORMAT_WITH_REMOVALS):
        raise Newer(f"the receipt has the format {format_json(header.get('format'))}, so nothing was checked")
    if header.keys() != _HEADER_FIELDS or header["omits"] != OMITS or has_surrogate(header):
        raise Fault("the header is not that of a receipt")
    statement, note = _statement(_text(header, "statement"), _text(header, "format"))
    signed_by = signer(keys, note, "the receipt's statement") if keys else None
    if note.signatures or header["checkpoint"] != "":
        own = _checkpoint(_text(header, "checkpoint"), "the receipt's checkpoint", keys).checkpoint
        if (own.origin, own.size, own.root) != (statement.origin, statement.size, statement.root):
            raise Fault("the receipt's checkpoint and its statement are about different logs")
    compared = tuple(_checkpoint(text, label, keys) for label, text in checkpoints.items())
    _check_consistency(statement, _list(header, "consistency"), compared)
    codes = _check_events(file, statement, on_event)
    other_code = [code for code in codes if not any(it.startswith(code) for it in statement.releases)]
    return Receipt(statement, compared, signed_by, tuple(sorted(other_code)))


def _statement(note: str, format_name: str) -> tuple[Statement, _note.Note]:
    label = "the receipt's statement"
    text, mark, signature_lines = note.partition("\n\n")
    signed = _note.Note((text + mark[:1]).encode(), _note.signatures(signature_lines, label) if mark else ())
    name, _, line = signed.text.partition(b"\n")
    if name != format_name.encode():
        raise Fault(f"{label} does not begin with {format_name}")
    fields = _object(line, label)
    statement = Statement(
        origin=_text(fields, "origin"),
        size=_number(fields, "size"),
        root=_hash(fields.get("root")),
        time_ms=_number(fields, "time_ms"),
        session=_text(fields, "session"),
        events=_number(fields, "events"),
        position=_number(fields, "position"),
        revision=_number(fields, "revision"),
        releases=tuple(digest.hex() for digest in _hashes(fields, "releases")),
        removals=() if format_name == FORMAT else _removals.read(fields.get("removals"), label),
    )
    return statement, signed


def _checkpoint(note: str, label: str, keys: Sequence[Key]) -> ExpectedCheckpoint:
    checkpoint = _note.read(note, label)
    if keys:
        signer(keys, checkpoint, label)
    return ExpectedCheckpoint(checkpoint, label)


def _check_consistency(tree: Statement, proofs: list[Json], expected: Sequence[ExpectedCheckpoint]) -> None:
    roots = {0: _tree.EMPTY, tree.size: tree.root}
    for proof in proofs:
        if not isinstance(proof, dict) or proof.keys() != {"size", "root", "proof"}:
            raise Fault(f"{format_json(proof)} is not a consistency proof")
        size, root = _number(proof, "size"), _hash(proof["root"])
        if not _tree.extends(tree.size, tree.root, size, root, _hashes(proof, "proof")):
            raise Fault(f"the consistency proof for size {size} is wrong")
        roots[size] = root
    for item in expected:
        size = item.checkpoint.size
        if size not in roots:
            raise Fault(
                f"the receipt has no proof for {item.label}, which has size {size}",
                "send it to the operator, and ask for a receipt from `snakepit log export --checkpoint FILE`",
            )
        if roots[size] != item.checkpoint.root:
            raise Fault(
                f"the first {size} events of the receipt's log are not those of {item.label}",
                "this is not the signed log: keep both, and compare them with the checkpoints of others",
            )


def _check_events(file: BinaryIO, statement: Statement, on_event: Callable[[Event], None] | None) -> set[str]:
    """Check all lines after the header. Returns the code identities that they name."""
    count = position = revision = 0
    codes = set()
    newer = None
    # The statement is signed, so its records need no event.
    coverage = _removals.Coverage(statement.removals, statement.size)
    while line := file.readline(LINE_BYTES_MAX):
        count += 1
        fields = _object(line, f"line {count + 1}")
        if _number(fields, "position") <= position:
            raise Fault(f"line {count + 1} is repeated or out of order")
        position = _number(fields, "position")
        try:
            event = _proven_event(fields, position, statement)
        except _wire.UnknownField as error:
            # This is raised last, so that it cannot hide a wrong proof.
            newer = newer or Newer(f"{error}, so a newer release wrote it", position)
            revision = _number(fields, "revision")
            continue
        except _wire.Damaged as error:
            raise Fault(str(error), position=position) from None
        revision = 1 if event["event"] == "SessionCreated" else revision + 1
        if int(event["revision"]) != revision:
            raise Fault(f"revision {revision} of the session is missing before it", position=position)
        if event["event"] == "EventRemoved":
            coverage.add_removed(position)
        parts = [event["cause"], event["change"], *event["change"].get("calls", ())]
        codes |= {part["code"] for part in parts if part.get("code")}
        if on_event is not None:
            data = from_base64(_text(fields, "bytes")) or b""
            on_event(readable_event(data, with_values=True, for_display=True))
    if (count, position, revision) != (statement.events, statement.position, statement.revision):
        raise Fault(
            f"the receipt has {count} events up to revision {revision}, "
            f"but its statement has {statement.events} up to revision {statement.revision}"
        )
    if newer is not None:
        raise newer
    return codes


def _proven_event(fields: dict[str, Json], position: int, statement: Statement) -> Event:
    data = from_base64(_text(fields, "bytes"))
    proof = _hashes(fields, "proof")
    if data is None or not _tree.includes(statement.size, statement.root, position, data, proof):
        raise Fault("its bytes and its proof do not lead to the root", position=position)
    event = readable_event(data, with_values=True)
    expected = {**event, "bytes": fields["bytes"], "proof": fields["proof"]}
    if expected != fields:
        raise Fault(difference(expected, fields), position=position)
    if event["session"] != statement.session:
        raise Fault(f"it belongs to the session {format_json(event['session'])}", position=position)
    return event


def _object(line: bytes, label: str) -> dict[str, Json]:
    try:
        return parse_line(line)
    except (Fault, NotJson) as error:
        raise Fault(f"{label} cannot be read: {error}") from None


def _text(fields: dict[str, Json], name: str) -> str:
    value = fields.get(name)
    if not isinstance(value, str):
        raise Fault(f"{name} is {format_json(value)}, which is not a string")
    return value


def _number(fields: dict[str, Json], name: str) -> int:
    value = fields.get(name)
    if not isinstance(value, bytes) or not value.isdigit() or len(value) > 20:
        raise Fault(f"{name} is {format_json(value)}, which is not a 64-bit integer")
    return int(value)


def _list(fields: dict[str, Json], name: str) -> list[Json]:
    value = fields.get(name)
    if not isinstance(value, list):
        raise Fault(f"{name} is {format_json(value)}, which is not an array")
    return value


def _hash(value: Json) -> bytes:
    data = from_hash(value)
    if data is None:
        raise Fault(f"{format_json(value)} is not a hash of 64 hexadecimal digits")
    return data


def _hashes(fields: dict[str, Json], name: str) -> list[bytes]:
    return [_hash(value) for value in _list(fields, name)]
