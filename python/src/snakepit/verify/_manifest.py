"""The manifest of an export: `<file>.manifest.json`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from . import _removals
from ._documents import Json, NotJson, format_json, from_hash, has_surrogate, parse
from ._fault import Fault, Newer
from ._forms import FORMATS, FORMATS_WITH_REMOVALS, FORMATS_WITH_VALUES, FORMS, is_newer
from ._note import ORIGIN, SIZE_MAX

FIELDS: Final = (
    "format",
    "form",
    "origin",
    "first",
    "last",
    "count",
    "previous_hash",
    "last_hash",
    "frontier",
    "root",
    "bytes",
    "sha256",
)

_NUMBER: Final = re.compile(rb"0|[1-9][0-9]{0,19}")


@dataclass(frozen=True, slots=True)
class Manifest:
    """A manifest whose fields are consistent."""

    format: str
    form: str
    origin: str
    first: int
    last: int
    previous_hash: bytes
    last_hash: bytes
    frontier: tuple[bytes, ...]
    root: bytes
    size: int
    sha256: bytes
    checkpoint: str | None
    with_values: bool
    removals: tuple[_removals.Removal, ...] = ()


def read(data: bytes) -> Manifest:
    """Read a manifest. Raises Fault."""
    try:
        text = data.decode()
        fields, end = parse(text)
    except UnicodeDecodeError:
        raise Fault("the manifest is not UTF-8") from None
    except NotJson as error:
        raise Fault(f"the manifest cannot be read: {error}") from None
    if text[end:] == "\r\n":
        raise Fault("the manifest has Windows line endings (CRLF)", "convert the file back to LF")
    if not isinstance(fields, dict) or text[end:] not in {"", "\n"} or has_surrogate(fields):
        raise Fault("the manifest is not one JSON object")
    for name in FIELDS:
        if name not in fields:
            raise Fault(f"the manifest has no {name}")
    if is_newer(fields["format"]):
        if fields["form"] not in FORMS:
            raise Newer(
                f"the export has the newer format {fields['format']!s} and the unknown form "
                f"{format_json(fields['form'])}, so nothing was checked"
            )
        return _validate(fields)
    optional = {"checkpoint", "removals"} if fields["format"] in FORMATS_WITH_REMOVALS else {"checkpoint"}
    if fields["format"] in FORMATS_WITH_VALUES and fields.get("values") is True:
        optional.add("values")
    for name in fields:
        if name not in FIELDS and name not in optional:
            raise Fault(f"the manifest has the unknown field {format_json(name)}")
    if fields["format"] not in FORMATS:
        raise Fault(f"the manifest's format is {format_json(fields['format'])}, not {' or '.join(FORMATS)}")
    return _validate(fields)


def _validate(fields: dict[str, Json]) -> Manifest:
    form, origin, checkpoint = fields["form"], fields["origin"], fields.get("checkpoint")
    if not isinstance(form, str) or form not in FORMS:
        raise Fault(f"the manifest's form is {format_json(form)}, not one of {', '.join(FORMS)}")
    if not isinstance(origin, str) or not ORIGIN.fullmatch(origin):
        raise Fault(f"the manifest's origin is {format_json(origin)}, which is not a log of Snakepit")
    if "checkpoint" in fields and not isinstance(checkpoint, str):
        raise Fault("the manifest's checkpoint is not a string")
    first, last = _number(fields, "first"), _number(fields, "last")
    if first < 1 or last < first - 1:
        raise Fault(f"the manifest's range is {first} to {last}")
    if _number(fields, "count") != last - first + 1:
        raise Fault(f"the manifest counts {format_json(fields['count'])} events from {first} to {last}")
    has_removals = "removals" in fields and fields["format"] in FORMATS_WITH_REMOVALS
    frontier = fields["frontier"]
    if not isinstance(frontier, list) or len(frontier) != (first - 1).bit_count():
        raise Fault(f"the manifest's frontier is not that of {first - 1} events")
    manifest = Manifest(
        format=str(fields["format"]),
        form=form,
        origin=origin,
        first=first,
        last=last,
        previous_hash=_hash(fields["previous_hash"], "previous_hash"),
        last_hash=_hash(fields["last_hash"], "last_hash"),
        frontier=tuple(_hash(root, "frontier") for root in frontier),
        root=_hash(fields["root"], "root"),
        size=_number(fields, "bytes"),
        sha256=_hash(fields["sha256"], "sha256"),
        checkpoint=checkpoint if isinstance(checkpoint, str) else None,
        with_values="values" in fields,
        removals=_removals.read(fields["removals"], "the manifest") if has_removals else (),
    )
    if first == 1 and any(manifest.previous_hash):
        raise Fault("the manifest's previous_hash is not zero, although there is no event before event 1")
    return manifest


def _number(fields: dict[str, Json], name: str) -> int:
    value = fields[name]
    if not isinstance(value, bytes) or not _NUMBER.fullmatch(value) or int(value) > SIZE_MAX:
        raise Fault(f"the manifest's {name} is {format_json(value)}, which is not a 64-bit integer")
    return int(value)


def _hash(value: Json, name: str) -> bytes:
    data = from_hash(value)
    if data is None:
        raise Fault(
            f"the manifest's {name} is {format_json(value)}, which is not a hash of 64 hexadecimal digits"
        )
    return data
