"""Stores photos and other values of a chat that exceed the cluster's limit for one value.

Parts are named after their content, so every attempt of a job stores the same ones, and only once.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from typing import Any, Final

from snakepit._client._aio_session import AsyncSession
from snakepit._tools._durable import mark_final
from snakepit.errors import Invalid
from snakepit.integrations._parts import ROOM_BYTES

BYTES_MAX: Final = 32 << 20
LIMIT: Final = "the limit of 32 MiB"
_PART_BYTES: Final = 1_000_000
_INLINE_LENGTH_MAX: Final = 64 << 10
# The only key of a reference. Its value is the common prefix of the parts' names.
_TAG: Final = "__snakepit_file__"
_FOLDER: Final = "chat_files"


def split(data: bytes, what: str) -> tuple[str, list[bytes]]:
    """The digest and the parts of a value. Raises Invalid if it is too large."""
    if len(data) > BYTES_MAX:
        message = f"{what} has {len(data)} bytes, which exceeds {LIMIT}"
        raise mark_final(Invalid(message, hint="store the file elsewhere, and pass its URL"))
    parts = [data[start : start + _PART_BYTES] for start in range(0, len(data), _PART_BYTES)]
    return hashlib.sha256(data).hexdigest(), parts


def size_of(value: Any) -> int:
    """The size of a value as JSON."""
    return len(json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace"))


async def fit(session: AsyncSession, value: Any, room: int = ROOM_BYTES) -> Any:
    """If a JSON value is larger than `room`, move its long strings to variables, and leave references."""
    if size_of(value) <= room:
        return value
    variables: dict[str, bytes] = {}

    def refer(leaf: Any) -> Any:
        if not isinstance(leaf, str) or len(leaf) <= _INLINE_LENGTH_MAX:
            return leaf
        digest, parts = split(leaf.encode(errors="surrogatepass"), "a file or text of the chat")
        variables.update((f"{_FOLDER}/{digest}/{number:02}", part) for number, part in enumerate(parts))
        return {_TAG: digest}

    value = _map_leaves(value, refer)
    for name in sorted(variables.keys() - await session.names(f"{_FOLDER}/*")):
        await session.put(name, variables[name])
    return value


async def resolve(session: AsyncSession, value: Any) -> Any:
    """Undo `fit`."""
    texts: dict[str, str] = {}
    for digest in references(value):
        names = sorted(await session.names(f"{_FOLDER}/{digest}/*"))
        if names:
            parts = [await session.get(name) for name in names]
            texts[digest] = b"".join(parts).decode(errors="surrogatepass")
    return _map_leaves(value, lambda leaf: texts.get(_digest_in(leaf), leaf)) if texts else value


def references(value: Any) -> set[str]:
    """The digests of the files that a value refers to."""
    digests: set[str] = set()
    # Few values have any, and this search is much quicker than visiting each leaf.
    if _TAG in json.dumps(value, default=repr):
        _map_leaves(value, lambda leaf: digests.add(_digest_in(leaf)))
    return digests - {""}


def _digest_in(value: Any) -> str:
    digest = value.get(_TAG) if isinstance(value, dict) and len(value) == 1 else None
    return digest if isinstance(digest, str) and len(digest) == 64 and digest.isalnum() else ""


def _map_leaves(value: Any, convert: Callable[[Any], Any]) -> Any:
    if isinstance(value, list):
        return [_map_leaves(item, convert) for item in value]
    if isinstance(value, dict) and not _digest_in(value):
        return {key: _map_leaves(item, convert) for key, item in value.items()}
    return convert(value)
