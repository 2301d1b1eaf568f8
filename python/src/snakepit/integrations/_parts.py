"""Stores JSON values of any size and with any text, and writes any number of them in one step.

Values that fit into a commit are stored as they are. Others are first uploaded to lists of their own,
`parts/<upload>/<number>`, and the commit has only references. A reference stands for one large value, or for
several successive small ones. Whoever removes a reference deletes its list in the same commit.

The variable `upload/<upload>` exists until the commit, and counts the lists. If a writer dies, a later one
finds this variable and deletes the lists. The commit requires the variable, so only one of them can succeed.
"""

from __future__ import annotations

import contextlib
import json
import sys
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final, TypeAlias

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client._scope import Scope, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._values import _content, _encoding
from snakepit._values._variable import Variable
from snakepit.errors import Conflict, Invalid, SessionNotFoundError, SnakepitError, Unavailable
from snakepit.integrations._storage import Commit, batches, find_variable, find_variables, read_list, seen

Packed: TypeAlias = AnyMessage
# Creates the session, if a write finds that it does not exist.
Create = Callable[[], Steps[bool]]

# The size of all values of one commit. It is below the default limits, and shrinks if a cluster refuses it.
ROOM_BYTES: Final = 4_000_000
ABANDONED_AFTER: Final = timedelta(hours=1)
_ROOM_BYTES_MIN: Final = 1000
# What a request needs for an item besides its JSON.
_ITEM_BYTES: Final = 48
_LIMITS: Final = ("value_bytes_max", "change_bytes_max", "message_bytes_max", "batch_variables_max")
# The only key of a reference, and of a value that is stored as JSON inside a string.
_TAG: Final = "__snakepit_stored__"
# Keys that would make a value read as something else.
_RESERVED: Final = (f'"{_TAG}"'.encode(), f'"{_content.TAG}"'.encode())


def pack(value: Any, name: str = "value") -> Packed:
    """Encode a value. What only Python's JSON has, such as half of a surrogate pair, goes into a string."""
    try:
        packed = _encoding.encode(value, name=name)[0]
    except Invalid:
        if (quoted := _quote(value)) is None:
            raise
        return quoted
    data = packed.value
    quoted = _quote(value) if any(key in data for key in _RESERVED) else None
    return packed if quoted is None else quoted


def _quote(value: Any) -> Packed | None:
    try:
        return _encoding.encode({_TAG: json.dumps(value)})[0]
    except (TypeError, ValueError, RecursionError):
        return None


def unpack(entry: Any) -> Any:
    """The value of a decoded entry that is no reference."""
    text = _tagged(entry)
    return json.loads(text) if isinstance(text, str) else entry


def _tagged(entry: Any) -> Any:
    return entry.get(_TAG) if type(entry) is dict and len(entry) == 1 else None


def size_of(packed: Packed) -> int:
    """The room that a value needs in a commit."""
    return len(packed.value) + _ITEM_BYTES


def lists_of(entries: Iterable[Any]) -> list[str]:
    """The names of the lists to which these entries refer."""
    return [tagged["list"] for tagged in map(_tagged, entries) if isinstance(tagged, dict)]


def read(scope: Scope, entries: Sequence[Any]) -> Steps[list[Any]]:
    """The values for which the entries stand. Raises Conflict if one was removed since they were read."""
    return read_last(scope, entries, sys.maxsize)


def read_last(scope: Scope, entries: Sequence[Any], count: int) -> Steps[list[Any]]:
    """Like `read`, for only the last values."""
    newest: list[Any] = []
    for entry in reversed(entries):
        if len(newest) >= count:
            break
        reference = _tagged(entry)
        if not isinstance(reference, dict):
            newest.append(unpack(entry))
            continue
        parts = yield from read_list(scope, reference["list"], 0, reference["parts"])
        if len(parts) < reference["parts"]:
            raise Conflict(
                f"list {reference['list']} of session {scope.id} was deleted while it was read",
                hint="read again, and change this session only through its integration",
            )
        newest += map(unpack, reversed(_encoding.decode_json("".join(parts).encode())))
    return newest[:count][::-1]


class Upload:
    """Makes the values of one commit fit into it. `room` is the number of bytes that it can still take."""

    def __init__(self, scope: Scope, room: int, create: Create | None) -> None:
        self.room = room
        self._scope = scope
        self._create = create
        # Quotes double the size of a part at most.
        self._part_bytes = room // 4
        self._id = uuid.uuid4().hex
        self._name = f"upload/{self._id}"
        self._condition = seen(self._name, None)
        self._lists = 0

    @property
    def has_parts(self) -> bool:
        """Whether something was uploaded."""
        return self._lists > 0

    def fit(self, values: Sequence[Packed]) -> Steps[list[Packed]]:
        """Entries for these values, in their order: the values themselves while there is room."""
        entries: list[Packed] = []
        for group in batches(values, map(size_of, values), self._part_bytes):
            size = sum(map(size_of, group))
            if size <= self.room:
                self.room -= size
                entries += group
            else:
                entries.append((yield from self._upload(group)))
        return entries

    def publish(self, commit: Commit) -> Steps[None]:
        """Send the commit that has the entries."""
        yield from self._send(commit.require(self._condition).delete(self._name) if self._lists else commit)

    def discard(self) -> Steps[None]:
        """Delete what was uploaded, unless the commit has succeeded."""
        if self._lists and (upload := (yield from find_variable(self._scope, self._name))):
            yield from _remove(self._scope, upload)

    def _upload(self, values: Sequence[Packed]) -> Steps[Packed]:
        if not self._lists:
            for upload in (yield from find_variables(self._scope, "upload/*")):
                if is_abandoned(upload.updated_at):
                    yield from _remove(self._scope, upload)
        text = (b"[" + b",".join(value.value for value in values) + b"]").decode()
        length = self._part_bytes if text.isascii() else self._part_bytes // 2
        name, starts = f"parts/{self._id}/{self._lists}", range(0, len(text), length)
        self._lists += 1
        for start in starts:
            commit = Commit(self._scope, self._condition).set(self._name, self._lists)
            changed = yield from self._send(commit.extend(name, [text[start : start + length]]))
            self._condition = seen(self._name, changed[self._name])
        return _encoding.encode({_TAG: {"list": name, "parts": len(starts)}})[0]

    def _send(self, commit: Commit) -> Steps[Mapping[str, pb.Changed]]:
        """Send a write. If its session does not exist, create the session first."""
        try:
            changed: Mapping[str, pb.Changed] = yield commit.call()
        except SessionNotFoundError:
            if self._create is None:
                raise
            yield from self._create()
            changed = yield commit.call()
        return changed


def write(
    scope: Scope, build: Callable[[Upload], Steps[Commit]], create: Create | None = None
) -> Steps[None]:
    """Send the commit that `build` returns. It runs again with less room if the cluster has low limits."""
    room = ROOM_BYTES
    while True:
        upload = Upload(scope, room, create)
        try:
            return (yield from upload.publish((yield from build(upload))))
        except SnakepitError as error:
            if is_refusal(error):
                with contextlib.suppress(SnakepitError):
                    yield from upload.discard()
            room //= 4
            if room < _ROOM_BYTES_MIN or not is_too_large(error):
                raise


def is_refusal(error: SnakepitError) -> bool:
    """Whether the cluster has responded, and the request had no effect."""
    return not error.maybe_done and not isinstance(error, Unavailable)


def is_too_large(error: SnakepitError) -> bool:
    """Whether a smaller request could succeed."""
    return is_refusal(error) and error.limit in _LIMITS


def is_abandoned(changed_at: datetime) -> bool:
    """Whether the writer of an upload has probably died."""
    return datetime.now(UTC) - changed_at > ABANDONED_AFTER


def _remove(scope: Scope, upload: Variable) -> Steps[None]:
    upload_id = upload.name.partition("/")[2]
    lists = (f"parts/{upload_id}/{number}" for number in range(upload.value))
    # After a conflict, the upload goes on, or somebody else has removed it.
    with contextlib.suppress(Conflict):
        yield Commit(scope, seen(upload.name, upload)).delete(upload.name, *lists).call()
