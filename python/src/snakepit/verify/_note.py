"""Checkpoints: signed notes with the size of a log and the root of its tree."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from ._documents import from_base64
from ._fault import Fault

DASH: Final = "— "
SIZE_MAX: Final = (1 << 64) - 1
ORIGIN: Final = re.compile(r"snakepit/\S+")

_SIZE: Final = re.compile(r"0|[1-9][0-9]{0,19}", re.ASCII)
_CONTROL: Final = re.compile(r"[\x00-\x09\x0b-\x1f\x7f]")

_HINT: Final = "a checkpoint is three lines, an empty line and signatures; get a new copy"


@dataclass(frozen=True, slots=True)
class Signature:
    """A signature line below the text."""

    name: str
    key_id: bytes
    signature: bytes


@dataclass(frozen=True, slots=True)
class Note:
    """A text and its signatures."""

    text: bytes
    signatures: tuple[Signature, ...]


@dataclass(frozen=True, slots=True)
class Checkpoint(Note):
    """A note about a tree, with the fields of its text."""

    origin: str
    size: int
    root: bytes


def read(note: str, label: str) -> Checkpoint:
    """Read a note. Raises Fault with `label` as the name of the note."""
    if _CONTROL.search(note):
        raise Fault(f"{label} has control characters", _HINT)
    text, mark, signature_lines = note.rpartition("\n\n")
    if not mark or not signature_lines.endswith("\n"):
        raise Fault(f"{label} is not a signed note", _HINT)
    lines = text.split("\n")
    if len(lines) != 3:
        raise Fault(f"{label} has {len(lines)} lines of text, not 3", _HINT)
    origin, size, root_text = lines
    if not ORIGIN.fullmatch(origin):
        raise Fault(f"{label} does not belong to a log of Snakepit", _HINT)
    if not _SIZE.fullmatch(size) or int(size) > SIZE_MAX:
        raise Fault(f"{label} has no size in decimal", _HINT)
    root = from_base64(root_text)
    if root is None or len(root) != 32:
        raise Fault(f"{label} has no root of 32 bytes in base64", _HINT)
    return Checkpoint(f"{text}\n".encode(), signatures(signature_lines, label), origin, int(size), root)


def signatures(lines: str, label: str) -> tuple[Signature, ...]:
    """Read the lines after the text of a note. Raises Fault."""
    if not lines.endswith("\n"):
        raise Fault(f"{label} is not a signed note", _HINT)
    return tuple(_signature(line, label) for line in lines[:-1].split("\n"))


def _signature(line: str, label: str) -> Signature:
    name, _, encoded = line.removeprefix(DASH).partition(" ")
    data = from_base64(encoded)
    if not line.startswith(DASH) or not is_name(name) or data is None or len(data) < 5:
        raise Fault(f"{label} has an invalid signature line", _HINT)
    return Signature(name, data[:4], data[4:])


def is_name(name: str) -> bool:
    """Whether a key can have this name."""
    return bool(name) and "+" not in name and not any(char.isspace() for char in name)
