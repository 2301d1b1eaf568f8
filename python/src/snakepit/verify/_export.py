"""Verifies the events of an export one by one, in constant memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from hashlib import sha256
from typing import BinaryIO, Final

from . import _note, _parquet
from ._documents import format_json
from ._fault import Fault, Newer
from ._forms import CLOUDEVENTS, FIRST_FORMAT, PARQUET, Form, is_newer
from ._key import Key, signer
from ._line import Batch, read_all
from ._manifest import Manifest
from ._note import Checkpoint
from ._removals import Coverage
from ._tree import Tree

LINE_BYTES_MAX: Final = 512 * 1024 * 1024
BATCH_LINES_MAX: Final = 256
BATCH_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class ExpectedCheckpoint:
    """A checkpoint that the log must match, and its name in messages."""

    checkpoint: Checkpoint
    label: str


@dataclass(frozen=True, slots=True)
class Verified:
    """The result for a valid export."""

    manifest: Manifest
    # The checkpoints that the export matches.
    compared: tuple[ExpectedCheckpoint, ...]
    # The names of the keys whose signatures were checked, and the last position that they cover.
    signed_by: str | None
    signed_to: int


def verify(
    file: BinaryIO,
    manifest: Manifest,
    keys: Sequence[Key] = (),
    *,
    checkpoints: Mapping[str, str] = {},
    old_checkpoints: Mapping[str, str] = {},
    jobs: int = 1,
) -> Verified:
    """Verify an export with its manifest, and both with checkpoints by label. Raises Fault or Unusable.

    Newer is raised last, so that an unknown field or format cannot hide a wrong hash or signature.
    """
    if manifest.form == PARQUET:
        _parquet.require_lines(file)
    expected = [ExpectedCheckpoint(_note.read(note, label), label) for label, note in checkpoints.items()]
    if manifest.checkpoint is not None:
        label = "the manifest's checkpoint"
        expected.append(ExpectedCheckpoint(_note.read(manifest.checkpoint, label), label))
        if (size := expected[-1].checkpoint.size) != manifest.last:
            raise Fault(f"the manifest's checkpoint has size {size}, but the export ends at {manifest.last}")
    if keys and not expected:
        raise Fault("the manifest has no checkpoint", "get one, and pass it with --checkpoint")
    expected += [
        ExpectedCheckpoint(_note.read(note, label), label) for label, note in old_checkpoints.items()
    ]
    signers = {signer(keys, item.checkpoint, item.label) for item in expected if keys}
    for item in expected:
        _check_checkpoint(item, manifest)
    signed_to = max(item.checkpoint.size for item in expected) if keys else 0
    reader = _Reader(file, manifest, expected, jobs, signed_to)
    reader.run()
    if is_newer(manifest.format):
        checked = _checked_so_far(manifest, signed_to)
        raise Newer(f"the export has the newer format {manifest.format}; {checked}")
    if reader.unknown is not None:
        position, problem = reader.unknown
        checked = _checked_so_far(manifest, signed_to)
        raise Newer(f"{problem}, so a newer release wrote it; {checked}", position)
    reader.coverage.finish(manifest.last)
    return Verified(manifest, tuple(expected), ", ".join(sorted(signers)) or None, signed_to)


def _checked_so_far(manifest: Manifest, signed_to: int) -> str:
    """What is known about an export that cannot be read completely."""
    if signed_to < manifest.first:
        return "its hashes are consistent, but no signature was checked for its events, so it may be forged"
    return f"the stored bytes up to event {signed_to} are signed, but not all readable fields were checked"


def _check_checkpoint(expected: ExpectedCheckpoint, manifest: Manifest) -> None:
    """Check the fields of a checkpoint that do not depend on the events."""
    checkpoint, label = expected.checkpoint, expected.label
    if checkpoint.origin != manifest.origin:
        raise Fault(
            f"{label} is of {_printable(checkpoint.origin)}, but the export to {_printable(manifest.origin)}",
            "use a checkpoint of the exported cluster",
        )
    if checkpoint.size > manifest.last:
        raise Fault(
            f"{label} has size {checkpoint.size}, but the export ends at {manifest.last}",
            f"export the events up to {checkpoint.size}, or use a checkpoint of size {manifest.last}",
        )
    if checkpoint.size == manifest.last and checkpoint.root != manifest.root:
        raise Fault(
            f"the root of {label} is {checkpoint.root.hex()}, but the manifest contains {manifest.root.hex()}"
        )


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)


class _Reader:
    """Reads the file once."""

    def __init__(
        self,
        file: BinaryIO,
        manifest: Manifest,
        expected: Sequence[ExpectedCheckpoint],
        jobs: int,
        signed_to: int,
    ) -> None:
        # The position and the description of the first unknown field.
        self.unknown: tuple[int, str] | None = None
        self._signed_to = signed_to
        self._file = file
        self._manifest = manifest
        self._jobs = jobs
        self._tree = Tree(manifest.first - 1, manifest.frontier)
        self._hash = manifest.previous_hash
        self.coverage = Coverage(manifest.removals, signed_to)
        # Checkpoints that were not compared yet, by size.
        self._expected: dict[int, list[ExpectedCheckpoint]] = {}
        for item in expected:
            self._expected.setdefault(item.checkpoint.size, []).append(item)

    def run(self) -> None:
        """Verify the file. Raises Fault for the first problem."""
        self._compare_earlier()
        size, contents = self._lines()
        manifest = self._manifest
        if self._hash != manifest.last_hash:
            raise Fault(
                f"the last hash is {self._hash.hex()}, but the manifest contains {manifest.last_hash.hex()}"
            )
        if (root := self._tree.root()) != manifest.root:
            raise Fault(f"the root is {root.hex()}, but the manifest contains {manifest.root.hex()}")
        if manifest.form == PARQUET:
            # The manifest has the size and the digest of the table, not those of the lines.
            return
        if size != manifest.size:
            raise Fault(f"the file has {size} bytes, but the manifest contains {manifest.size}")
        if contents != manifest.sha256:
            raise Fault(
                f"the file's sha256 is {contents.hex()}, but the manifest contains {manifest.sha256.hex()}"
            )

    def _compare_earlier(self) -> None:
        first = self._manifest.first
        for size, root in self._tree.earlier():
            for item in self._expected.pop(size, ()):
                _compare(item, root)
        for size, (item, *_) in self._expected.items():
            if size < first:
                raise Fault(
                    f"{item.label} has size {size}, but the export begins at {first}",
                    f"export the events from {size + 1}, or earlier ones too",
                )

    def _lines(self) -> tuple[int, bytes]:
        """Check each event. Returns the size of the file and its SHA-256."""
        manifest = self._manifest
        contents, size = sha256(), 0
        source = "/" + manifest.origin if manifest.form == CLOUDEVENTS else None
        form = Form(source, manifest.format == FIRST_FORMAT, is_newer(manifest.format), manifest.with_values)

        def batches() -> Iterator[list[bytes]]:
            nonlocal size
            remaining = manifest.last - manifest.first + 1
            while remaining:
                lines = _read_lines(self._file, remaining)
                for line in lines:
                    contents.update(line)
                    size += len(line)
                remaining -= len(lines)
                yield lines

        position = manifest.first
        with closing(read_all(batches(), position, form, self._jobs)) as checked:
            for batch in checked:
                position = self._add_all(position, batch)
        if self._file.read(1):
            raise Fault(f"the file continues after event {manifest.last}, the last one in the manifest")
        return size, contents.digest()

    def _add_all(self, position: int, batch: Batch) -> int:
        """Check the events from `position` on. Returns the position after the last one."""
        for data, shown_hash, unknown, is_removed, removals in batch.events:
            self._add(position, data, shown_hash)
            if is_removed:
                self.coverage.add_removed(position)
            if removals is not None:
                self.coverage.add_records(position, removals)
            if unknown:
                # A newer release would name a newer format, so only a signature can vouch for this field.
                if position > self._signed_to:
                    raise Fault(f"{unknown}, which {self._manifest.format} lacks", position=position)
                self.unknown = self.unknown or (position, unknown)
            position += 1
        if batch.error is not None:
            raise Fault(batch.error, position=position)
        return position

    def _add(self, position: int, data: bytes, shown_hash: str) -> None:
        self._hash = sha256(self._hash + data).digest()
        if shown_hash != self._hash.hex():
            text = f"its hash is {format_json(shown_hash)}, but the hash of the chain is {self._hash.hex()}"
            raise Fault(text, position=position)
        self._tree.append(data)
        if position in self._expected:
            for item in self._expected.pop(position):
                _compare(item, self._tree.root())


def _read_lines(file: BinaryIO, count: int) -> list[bytes]:
    """Read at most `count` lines. At the end of the file, the last one is empty."""
    lines: list[bytes] = []
    size = 0
    while len(lines) < min(count, BATCH_LINES_MAX) and size < BATCH_BYTES_MAX:
        line = file.readline(LINE_BYTES_MAX)
        lines.append(line)
        size += len(line)
        if not line:
            break
    return lines


def _compare(expected: ExpectedCheckpoint, root: bytes) -> None:
    checkpoint = expected.checkpoint
    if root != checkpoint.root:
        raise Fault(
            f"the root at size {checkpoint.size} is {root.hex()}, "
            f"but {expected.label} contains {checkpoint.root.hex()}",
            "this is not the signed log: keep both, and compare them with the checkpoints of others",
        )
