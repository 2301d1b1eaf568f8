"""A key-value store for FastMCP and other libraries that use py-key-value-aio."""

from __future__ import annotations

import contextlib
import math
import uuid
from typing import Final

from snakepit._client._ops import programs, sessions
from snakepit._client._scope import Scope, Steps
from snakepit.errors import Conflict, SnakepitError
from snakepit.integrations import _parts
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._storage import (
    TTL_MAX_S,
    Cluster,
    Commit,
    Connection,
    all_sessions,
    create_session,
    digest,
    name_for,
    read_list,
    within_ttl_limits,
    without_use,
)

with needs_extra("fastmcp"):
    from key_value.aio.stores.base import BaseContextManagerStore, ManagedEntry

__all__ = ["SnakepitStore"]

_VALUE: Final = "value"


class SnakepitStore(BaseContextManagerStore):
    """A key-value store that keeps each entry as a cluster-wide program, so each can have its own TTL.

    `cluster` is an `AsyncClient`, or the endpoints to create one from. Its user must not be restricted to
    specific sessions. Use a different `prefix` to isolate one store from another. An entry that is too large
    for a program is stored in a separate session, which the program points to.
    """

    def __init__(
        self, cluster: Cluster = "", *, prefix: str = "", default_collection: str | None = None
    ) -> None:
        super().__init__(default_collection=default_collection, stable_api=True)
        self._connection = Connection(cluster)
        self._prefix = prefix
        self._exit_stack.push_async_callback(self._connection.close)

    def _id(self, collection: str, key: str) -> str:
        # Keys can be secrets, and all users can list the ids of programs.
        return f"{self._prefix}key-value/{name_for(collection)}/{digest(key)}"

    async def _get_managed_entry(self, *, collection: str, key: str) -> ManagedEntry | None:
        text = await self._connection.run(_get(self._id(collection, key)))
        return None if text is None else self._serialization_adapter.load_json(text)

    async def _put_managed_entry(self, *, collection: str, key: str, managed_entry: ManagedEntry) -> None:
        text = self._serialization_adapter.dump_json(managed_entry)
        # The program may live longer than the entry, because the base class hides expired entries.
        ttl_s = TTL_MAX_S if managed_entry.ttl is None else max(1, math.ceil(managed_entry.ttl))
        await self._connection.run(_put(self._id(collection, key), text, ttl_s))

    async def _delete_managed_entry(self, *, key: str, collection: str) -> bool:
        return await self._connection.run(_delete(self._id(collection, key)))


def _read_program(program_id: str) -> Steps[bytes | str | None]:
    """The entry itself as bytes, or the id of its session."""
    return programs.get(Scope(), program_id, None)


def _get(program_id: str) -> Steps[str | None]:
    missing = None
    while isinstance(stored := (yield from _read_program(program_id)), str):
        if stored == missing:
            return None
        scope = without_use(Scope(stored))
        with contextlib.suppress(Conflict):
            if texts := (yield from _parts.read(scope, (yield from read_list(scope, _VALUE, 0)))):
                return str(texts[0])
        # Either the entry was replaced meanwhile, or its time has ended.
        missing = stored
    return None if stored is None else stored.decode()


def _put(program_id: str, text: str, ttl_s: int) -> Steps[None]:
    def put(stored: bytes | str) -> Steps[None]:
        def write(ttl_s: int) -> Steps[None]:
            yield programs.put(Scope(), program_id, stored, metadata=None, expected_version=0, ttl_s=ttl_s)

        return within_ttl_limits(ttl_s, write)

    old = yield from _read_program(program_id)
    if len(text) <= _parts.ROOM_BYTES:
        try:
            yield from put(text.encode())
        except SnakepitError as error:
            if not _parts.is_too_large(error):
                raise
        else:
            if isinstance(old, str):
                yield from _remove_sessions(program_id, old)
            return
    scope = Scope(f"{program_id}/{uuid.uuid4().hex[:16]}")
    packed = _parts.pack(text)

    def fill(upload: _parts.Upload) -> Steps[Commit]:
        return Commit(scope).extend(_VALUE, (yield from upload.fit([packed])))

    try:
        yield from within_ttl_limits(ttl_s, lambda ttl_s: create_session(scope, ttl_s, {}))
        yield from _parts.write(scope, fill)
        yield from put(scope.id)
    except SnakepitError as error:
        if _parts.is_refusal(error):
            with contextlib.suppress(SnakepitError):
                yield sessions.close(scope, force=False)
        raise
    yield from _remove_sessions(program_id, old)


def _delete(program_id: str) -> Steps[bool]:
    old = yield from _read_program(program_id)
    existed: bool = yield programs.delete(Scope(), program_id)
    if isinstance(old, str):
        yield from _remove_sessions(program_id, old)
    return existed


def _remove_sessions(program_id: str, replaced: bytes | str | None) -> Steps[None]:
    """Delete the session of the replaced entry, and those that interrupted writers have left."""
    # The write has succeeded, so it must not report an error.
    with contextlib.suppress(SnakepitError):
        found = yield from all_sessions(f"{program_id}/*")
        current = yield from _read_program(program_id)
        for info in found:
            is_unused = info.id == replaced or _parts.is_abandoned(info.created_at)
            if is_unused and info.id != current and info.id.rpartition("/")[0] == program_id:
                yield sessions.close(Scope(info.id), force=False)
