"""A key-value store for FastMCP and other libraries that use py-key-value-aio."""

from __future__ import annotations

import contextlib
import functools
import math
import re
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, TypeVar

from snakepit._client._ops import programs, sessions
from snakepit._client._scope import Scope, Steps, all_items
from snakepit._proto.snakepit_bridge_pb2 import HeartbeatRequest
from snakepit._transport import _methods
from snakepit._values._variable import Variable
from snakepit.errors import ProgramNotFoundError, SessionNotFoundError
from snakepit.integrations import _parts
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._storage import (
    TTL_MAX_S,
    Cluster,
    Commit,
    Connection,
    all_sessions,
    create_session,
    despite_conflicts,
    digest,
    find_variable,
    name_for,
    read_list,
    seen,
    within_ttl_limits,
    without_use,
)

with needs_extra("fastmcp"):
    from key_value.aio.stores.base import BaseContextManagerStore, ManagedEntry

__all__ = ["SnakepitStore"]

T = TypeVar("T")

_VALUE: Final = "value"
# What follows `key-value/` in the id of an entry.
_ENTRY_NAME: Final = re.compile(r"[^/]+/[0-9a-f]{40}")


class SnakepitStore(BaseContextManagerStore):
    """A key-value store that keeps each entry in a session of its own, so each can have its own TTL.

    `cluster` is an `AsyncClient`, or the endpoints to create one from. Its user needs access to the sessions
    `key-value/*`. Use a different `prefix` to isolate one store from another.
    """

    def __init__(
        self, cluster: Cluster = "", *, prefix: str = "", default_collection: str | None = None
    ) -> None:
        super().__init__(default_collection=default_collection, stable_api=True)
        self._connection = Connection(cluster)
        self._prefix = f"{prefix}key-value/"
        self._has_moved_programs = False
        self._exit_stack.push_async_callback(self._connection.close)

    def _scope(self, collection: str, key: str) -> Scope:
        # Keys can be secrets, and ids are never encrypted.
        return Scope(f"{self._prefix}{name_for(collection)}/{digest(key)}")

    async def _run(self, operation: Callable[[Scope], Steps[T]], collection: str, key: str) -> T:
        scope = self._scope(collection, key)

        def run() -> Steps[T]:
            yield from _move_program(scope)
            return (yield from operation(scope))

        if not self._has_moved_programs:
            await self._connection.run(_move_programs(self._prefix))
            self._has_moved_programs = True
        return await self._connection.run(despite_conflicts(run))

    async def _get_managed_entry(self, *, collection: str, key: str) -> ManagedEntry | None:
        text = await self._run(_get, collection, key)
        return None if text is None else self._serialization_adapter.load_json(text)

    async def _put_managed_entry(self, *, collection: str, key: str, managed_entry: ManagedEntry) -> None:
        text = self._serialization_adapter.dump_json(managed_entry)

        def put(scope: Scope) -> Steps[None]:
            yield from _put(scope, (yield from find_variable(scope, _VALUE)), text, managed_entry.ttl)

        await self._run(put, collection, key)

    async def _delete_managed_entry(self, *, key: str, collection: str) -> bool:
        return await self._run(_delete, collection, key)


def _get(scope: Scope) -> Steps[str | None]:
    scope = without_use(scope)
    stored = yield from find_variable(scope, _VALUE)
    return None if stored is None else str((yield from _parts.read(scope, [stored.value]))[0])


def _put(scope: Scope, old: Variable | None, text: str, lifetime_s: float | None) -> Steps[None]:
    """Replace the entry `old`, or raise Conflict."""
    # The session may live longer than the entry, because the base class hides expired entries.
    ttl_s = TTL_MAX_S if lifetime_s is None else max(1, math.ceil(lifetime_s))
    packed = _parts.pack(text)

    def create() -> Steps[bool]:
        return within_ttl_limits(ttl_s, lambda ttl_s: create_session(scope, ttl_s, {}))

    def set_ttl(ttl_s: int) -> Steps[None]:
        request = HeartbeatRequest(session_id=scope.id, ttl_seconds=ttl_s)
        yield scope.call(_methods.HEARTBEAT, request, lambda _: None)

    def build(upload: _parts.Upload) -> Steps[Commit]:
        [entry] = yield from upload.fit([packed])
        replaced = [] if old is None else _parts.lists_of([old.value])
        return Commit(scope, seen(_VALUE, old)).set(_VALUE, entry).delete(*replaced)

    if old is not None or not (yield from create()):
        with contextlib.suppress(SessionNotFoundError):
            yield from within_ttl_limits(ttl_s, set_ttl)
    yield from _parts.write(scope, build, create)


def _delete(scope: Scope) -> Steps[bool]:
    existed: bool = yield sessions.close(scope, force=False)
    return existed


# Until release 0.10.0, an entry was a cluster-wide program with the id that its session has now. The program
# holds the entry as bytes, or the id of a session whose list has it. Every user can read programs.


def _move_programs(prefix: str) -> Steps[None]:
    for program in (yield from all_items(programs.list_programs(Scope(), f"{prefix}*"))):
        if program.id.startswith(prefix) and _ENTRY_NAME.fullmatch(program.id.removeprefix(prefix)):
            yield from despite_conflicts(functools.partial(_move_program, Scope(program.id)))


def _move_program(scope: Scope) -> Steps[None]:
    """Move an entry's program to its session. It is the newer one, because every operation begins here."""
    if not (yield from programs.exists(Scope(), scope.id)):
        return
    # Reading this first makes the write fail if another server has moved and replaced the entry meanwhile.
    old = yield from find_variable(scope, _VALUE)
    try:
        program: programs.Program = yield programs.program(Scope(), scope.id)
    except ProgramNotFoundError:
        return
    if isinstance(program.value, bytes):
        texts = [program.value.decode()]
    else:
        holder = Scope(program.value)
        texts = yield from _parts.read(holder, (yield from read_list(holder, _VALUE, 0)))
    if texts:
        end = program.expires_at
        ttl_s = None if end is None else (end - datetime.now(UTC)).total_seconds()
        yield from _put(scope, old, texts[0], ttl_s)
    yield programs.delete(Scope(), scope.id)
    for info in (yield from all_sessions(f"{scope.id}/*")):
        if info.id.rpartition("/")[0] == scope.id:
            yield sessions.close(Scope(info.id), force=False)
