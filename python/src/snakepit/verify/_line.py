"""Checks each line of an export: compares its readable fields with its bytes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, cast

from . import _wire
from ._change import number, readable
from ._documents import Json, NotJson, difference, parse
from ._fault import Fault
from ._forms import Form
from ._schema import EVENT
from ._text import from_base64


class Event(NamedTuple):
    """The stored bytes and the hash of a line. If `unknown` names a field, the rest was not compared."""

    data: bytes
    shown_hash: str
    unknown: str = ""


class Batch(NamedTuple):
    """The events before the first invalid line, and the error of that line."""

    events: list[Event]
    error: str | None


def read(lines: Sequence[bytes], first: int, form: Form) -> Batch:
    """Check lines, beginning at position `first`."""
    events = []
    for position, line in enumerate(lines, first):
        try:
            events.append(_read(line, position, form))
        except (Fault, NotJson, _wire.Damaged) as error:
            return Batch(events, str(error))
    return Batch(events, None)


def _read(line: bytes, position: int, form: Form) -> Event:
    fields = _parse(line)
    hash_name, bytes_name = form.names
    encoded, shown_hash = fields.get(bytes_name), fields.get(hash_name)
    data = from_base64(encoded) if isinstance(encoded, str) else None
    if data is None:
        raise Fault(f"{bytes_name} is missing or not in base64")
    if not isinstance(shown_hash, str):
        raise Fault(f"{hash_name} is missing or not a string")
    if form.is_newer_format:
        return Event(data, shown_hash)
    try:
        event = readable(_wire.decode(EVENT, data))
    except _wire.UnknownField as error:
        return Event(data, shown_hash, str(error))
    if event["position"] != number(position):
        raise Fault(f"its bytes have position {cast(bytes, event['position']).decode()}")
    expected = {**form.show(event, fields), hash_name: shown_hash, bytes_name: encoded}
    if expected != fields:
        raise Fault(difference(expected, fields))
    return Event(data, shown_hash)


def _parse(line: bytes) -> dict[str, Json]:
    if not line:
        raise Fault("the file ends before it")
    if not line.endswith(b"\n"):
        raise Fault("its line has no newline")
    try:
        text = line.decode()
    except UnicodeDecodeError:
        raise Fault("its line is not UTF-8") from None
    fields, end = parse(text)
    if not isinstance(fields, dict) or end != len(text) - 1:
        raise Fault("its line is not one JSON object")
    return fields
