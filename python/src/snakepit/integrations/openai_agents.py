"""A session, chat turns and a durable runner for the OpenAI Agents SDK."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import sys
from collections.abc import Awaitable, Mapping
from typing import Any, Final, TypeVar, cast

from snakepit._client._ops import commits
from snakepit._client._scope import Scope, Steps
from snakepit._proto import session_v1_pb2 as pb
from snakepit._transport import _methods
from snakepit.errors import Conflict, SessionNotFoundError, VariableNotFoundError
from snakepit.integrations import _parts
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._ownership import link
from snakepit.integrations._parts import Packed, Upload
from snakepit.integrations._sealing import delete, locate, locate_for_write
from snakepit.integrations._storage import (
    Cluster,
    Commit,
    Connection,
    apply_ttl,
    create_session,
    despite_conflicts,
    find_variable,
    name_for,
    read_list,
    seen,
)

with needs_extra("openai-agents"):
    from agents import TResponseInputItem
    from agents.memory.session_settings import SessionSettings, resolve_session_limit

from snakepit.integrations._agents_turns import stream_turn
from snakepit.integrations._approvals import run_turn
from snakepit.integrations._openai_agents import internals as _internals
from snakepit.integrations._openai_agents.runner import SnakepitRunner

__all__ = ["SnakepitRunner", "SnakepitSession", "run_turn", "stream_turn"]

_internals.check()

T = TypeVar("T")

_ITEMS: Final = "items"
# This variable changes whenever the list gets a reference to parts. Most chats do not have it.
_HAS_PARTS: Final = "has_parts"
# For each turn of `stream_turn`: its key, and the position of its first entry in the items.
_TURNS: Final = "turns"
# For each question that an input guardrail has blocked: its turn's key, and a digest that is salted with it.
_BLOCKED: Final = "blocked_questions"


class SnakepitSession:
    """A conversation history, stored as the list `items` in the session `<prefix>openai-agents/<id>`.

    `cluster` is an `AsyncClient`, or the endpoints to create one from. In a service, share one client between
    all sessions. The conversation expires `ttl_s` seconds after its last use, which defaults to the cluster's
    maximum TTL. If your task is cancelled during a write, the write completes first.
    """

    def __init__(
        self,
        session_id: str,
        cluster: Cluster = "",
        *,
        prefix: str = "",
        ttl_s: int | None = None,
        session_settings: SessionSettings | dict[str, Any] | None = None,
    ) -> None:
        self.session_id = session_id
        self.session_settings = _as_settings(session_settings)
        self._connection = Connection(cluster, is_fenced=True)
        self._scope = Scope(f"{prefix}openai-agents/{name_for(session_id)}")
        self._ttl_s = ttl_s

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """Return the last `limit` items, oldest first.

        `limit` defaults to the limit in the session settings, or else to all items. A negative limit returns
        all items, as in `SQLiteSession`.
        """
        limit = resolve_session_limit(limit, self.session_settings)
        count = sys.maxsize if limit is None or limit < 0 else limit
        return await self._connection.run(despite_conflicts(lambda: self._last(count)))

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Append items of any size atomically."""
        if items:
            packed = [_parts.pack(item, f"an item of {_ITEMS}") for item in items]
            await _to_completion(self._connection.run(despite_conflicts(lambda: self._add(packed))))

    async def pop_item(self) -> TResponseInputItem | None:
        """Remove and return the last item, or return None if there are no items."""
        item: TResponseInputItem | None = await _to_completion(self._connection.run(self._pop()))
        return item

    async def clear_session(self) -> None:
        """Remove all items. This deletes the session, so it no longer counts toward the session limit."""
        await _to_completion(self._connection.run(delete(self._scope)))

    async def close(self) -> None:
        """Close the client if this object created it. The items remain in the cluster."""
        await self._connection.close()

    def _create(self, scope: Scope) -> Steps[bool]:
        return create_session(scope, self._ttl_s, {"session_id": self.session_id})

    def _begin_turn(self, key: str) -> Steps[list[Any]]:
        """Make this turn the last one of the history, and return the items that it already has."""
        yield from link(self._scope, self.session_id)
        scope = yield from locate_for_write(self._scope)
        turns = yield from read_list(scope, _TURNS, 0)
        own = next((index for index in reversed(range(len(turns))) if turns[index][0] == key), None)
        length = (yield from _read_end(scope)).length
        if own is None:
            yield from self._create(scope)
            yield Commit(scope).extend(_TURNS, [[key, length]]).call()
            return []
        (_, start), *later = turns[own:]
        entries = yield from read_list(scope, _ITEMS, start)
        if later:
            # After `pop_item`, a later turn can start before this one.
            size = max(0, min(len(entries), *(position - start for _, position in later)))
            turns = [*([other, position - size] for other, position in later), [key, length - size]]
            commit = Commit(scope).change_list(_TURNS, pb.ListChange(remove_last=len(turns)), turns)
            change = pb.ListChange(remove_last=len(entries), expected_length=length)
            yield commit.change_list(_ITEMS, change, entries[size:] + entries[:size]).call()
            entries = entries[:size]
        return (yield from _parts.read(scope, entries))

    def _last_turn(self) -> Steps[tuple[str, list[Any]]]:
        """The key and the items of the history's last turn."""
        scope = yield from locate(self._scope)
        key, start = ((yield from read_list(scope, _TURNS, 0)) or [("", 0)])[-1]
        return key, (yield from _parts.read(scope, (yield from read_list(scope, _ITEMS, start))))

    def _block_question(self, key: str, digest: str) -> Steps[None]:
        yield Commit((yield from locate_for_write(self._scope))).extend(_BLOCKED, [[key, digest]]).call()

    def _blocked_questions(self) -> Steps[list[Any]]:
        return (yield from read_list((yield from locate(self._scope)), _BLOCKED, 0))

    def _last(self, count: int) -> Steps[list[Any]]:
        scope = yield from locate(self._scope)
        try:
            entries = yield from commits.last(scope, _ITEMS, count)
        except SessionNotFoundError:
            return []
        return (yield from _parts.read_last(scope, entries, count))

    def _add(self, items: list[Packed]) -> Steps[None]:
        yield from link(self._scope, self.session_id)
        scope = yield from locate_for_write(self._scope)
        yield from apply_ttl(scope, self._ttl_s)
        yield from _parts.write(
            scope, lambda upload: _change(scope, upload, pb.ListChange(), items), lambda: self._create(scope)
        )

    def _pop(self) -> Steps[Any]:
        scope = yield from locate(self._scope)
        try:
            try:
                return (yield from self._pop_plain(scope, seen(_HAS_PARTS, None), None))
            except Conflict:
                return (yield from despite_conflicts(lambda: self._pop_any(scope)))
        except SessionNotFoundError:
            return None

    def _pop_plain(self, scope: Scope, has_parts: pb.Seen, length: int | None) -> Steps[Any]:
        """Remove the last entry, which is no reference as long as both conditions hold."""
        change = pb.ListChange(remove_last=1, return_removed=True, expected_length=length)
        commit = Commit(scope, has_parts).change_list(_ITEMS, change)
        changed: Mapping[str, pb.Changed] = yield commit.call()
        removed = changed[_ITEMS].removed
        return _parts.unpack(scope.decode(removed[0], b"")) if removed else None

    def _pop_any(self, scope: Scope) -> Steps[Any]:
        has_parts = seen(_HAS_PARTS, (yield from find_variable(scope, _HAS_PARTS)))
        end = yield from _read_end(scope)
        if not end.length:
            return None
        entries = [scope.decode(item, b"") for item in end.items]
        lists = _parts.lists_of(entries)
        if not lists:
            return (yield from self._pop_plain(scope, has_parts, end.length))
        *others, last = yield from _parts.read(scope, entries)

        def replace(upload: Upload) -> Steps[Commit]:
            change = pb.ListChange(remove_last=1, expected_length=end.length)
            commit = yield from _change(scope, upload, change, [_parts.pack(item) for item in others])
            return commit.require(has_parts).delete(*lists)

        try:
            yield from _parts.write(scope, replace)
        except VariableNotFoundError as error:
            raise Conflict(
                f"another process has removed the last item of {scope.id}", hint="retry"
            ) from error
        return last


def _change(scope: Scope, upload: Upload, change: pb.ListChange, items: list[Packed]) -> Steps[Commit]:
    commit = Commit(scope).change_list(_ITEMS, change, (yield from upload.fit(items)))
    return commit.set(_HAS_PARTS, value=True) if upload.has_parts else commit


def _read_end(scope: Scope) -> Steps[pb.ReadListResponse]:
    """The last entry of the items, and their number."""
    request = pb.ReadListRequest(session_id=scope.id, variable_identifier=_ITEMS, limit=1, newest_first=True)
    try:
        return cast("pb.ReadListResponse", (yield scope.call(_methods.READ_LIST, request, lambda end: end)))
    except (SessionNotFoundError, VariableNotFoundError):
        return pb.ReadListResponse()


def _as_settings(settings: SessionSettings | dict[str, Any] | None) -> SessionSettings | None:
    if not isinstance(settings, dict):
        return settings
    # Its constructor ignores unknown names.
    if unknown := settings.keys() - {field.name for field in dataclasses.fields(SessionSettings)}:
        raise TypeError(f"unknown session settings: {', '.join(sorted(unknown))}")
    return SessionSettings(**settings)


async def _to_completion(write: Awaitable[T]) -> T:
    """Delay the caller's cancellation until the write has ended, as the SDK expects of sessions."""
    task = asyncio.ensure_future(write)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with contextlib.suppress(asyncio.CancelledError, Exception):
                await asyncio.shield(task)
        raise
