"""A session service for Google's Agent Development Kit (ADK).

Each ADK session is stored as a Snakepit session with these variables:

- `events`: the list of events.
- `state`: the number of events and the last update time. Every write updates it.
- The session's state keys, laid out as described in `_adk_state`.

User-scoped and app-scoped state is stored in separate sessions.
"""

from __future__ import annotations

import asyncio
import copy
import json
import sys
import time
import uuid
import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, TypeVar
from urllib.parse import unquote

from snakepit import errors
from snakepit._client._scope import Scope, Steps
from snakepit._transport import _connection_string
from snakepit.integrations import _adk_state, _parts
from snakepit.integrations._adk_state import HEAD, Layout
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._ownership import link
from snakepit.integrations._sealing import allow_writes, delete, locate, locate_for_write
from snakepit.integrations._storage import (
    Cluster,
    Commit,
    Connection,
    apply_ttl,
    create_session,
    despite_conflicts,
    find_sessions,
    name_for,
    read_list,
    seen,
    without_use,
)

with needs_extra("google-adk"):
    from google.adk.errors.already_exists_error import AlreadyExistsError
    from google.adk.errors.session_not_found_error import SessionNotFoundError
    from google.adk.events import Event, EventActions
    from google.adk.sessions import BaseSessionService, Session, State
    from google.adk.sessions.base_session_service import GetSessionConfig, ListSessionsResponse
    from pydantic_core import PydanticSerializationError, to_jsonable_python

try:
    from google.adk.errors import StaleSessionError
except ImportError:
    # The services of older releases raise its base class.
    StaleSessionError = ValueError  # type: ignore[assignment,misc]

__all__ = ["SnakepitSessionService"]

T = TypeVar("T")
R = TypeVar("R")

_EVENTS: Final = "events"
_SHARED: Final = (State.APP_PREFIX, State.USER_PREFIX)
_TICK_S: Final = 1e-6
# The number of requests that `list_sessions` sends at the same time.
_READS_MAX: Final = 32


class SnakepitSessionService(BaseSessionService):
    """An ADK session service that stores each session as `<prefix>adk/<app>/<user>/<id>`.

    `cluster` is an `AsyncClient`, or the endpoints to create one from. A session expires `ttl_s` seconds
    after its last use. The default is the cluster's maximum TTL, which always applies to user and app state.
    If a tool writes to an ADK session that has the id of its own session, deleting that one deletes both.

    ADK passes `uri` and `agents_dir` when you register the class in `services.yaml`. `uri` is a connection
    string with any scheme, and accepts the options `prefix` and `ttl_s`.
    """

    def __init__(
        self,
        cluster: Cluster = "",
        *,
        prefix: str = "",
        ttl_s: int | None = None,
        uri: str = "",
        agents_dir: str | None = None,  # noqa: ARG002
    ) -> None:
        if uri:
            if cluster:
                raise errors.Invalid("cluster and uri are mutually exclusive; pass only one of them")
            cluster, prefix, ttl_s = _parse_uri(uri, prefix, ttl_s)
        self._connection = Connection(cluster, is_fenced=True)
        self._prefix = prefix
        self._ttl_s = ttl_s
        self._locks: weakref.WeakValueDictionary[int, asyncio.Lock] = weakref.WeakValueDictionary()

    async def create_session(
        self,
        *,
        app_name: str,
        user_id: str,
        state: dict[str, Any] | None = None,
        session_id: str | None = None,
    ) -> Session:
        """Create a session. Raises AlreadyExistsError if the user already has one with this id."""
        delta = _to_json_state(state or {})
        session_id = await self._stored_id(app_name, user_id, session_id or "")
        session = Session(
            app_name=app_name,
            user_id=user_id,
            id=session_id or str(uuid.uuid4()),
            last_update_time=time.time(),
        )
        await self._connection.run(self._create(session, delta))
        session.state = _own(delta) | await self._shared_state(app_name, user_id)
        return session

    async def get_session(
        self, *, app_name: str, user_id: str, session_id: str, config: GetSessionConfig | None = None
    ) -> Session | None:
        """Return a session with its events, or None if it doesn't exist."""
        ids = app_name, user_id, await self._stored_id(app_name, user_id, session_id)
        session = await self._read(self._scope(*ids), ids, config or GetSessionConfig())
        if session is not None:
            session.state |= await self._shared_state(app_name, user_id)
        return session

    async def list_sessions(self, *, app_name: str, user_id: str | None = None) -> ListSessionsResponse:
        """List the sessions of one user or all users, without events, least recently updated first.

        Listing sessions doesn't reset their TTL.
        """
        users = "*" if user_id is None else name_for(user_id)
        pattern = f"{self._scope(app_name).id}/{users}/*"
        no_events = GetSessionConfig(num_recent_events=0)
        listed = await self._connection.run(find_sessions(pattern, "user_id", "session_id"))
        # The pattern also matches the sessions of a service whose prefix is longer.
        own = [(app_name, *ids) for name, ids in listed if name == self._scope(app_name, *ids).id]
        read = await _in_parallel(lambda ids: self._read(without_use(self._scope(*ids)), ids, no_events), own)
        found = [session for session in read if session is not None]
        owners = [(app_name,), *{(app_name, session.user_id) for session in found}]
        shared = dict(zip(owners, await _in_parallel(lambda ids: self._state_of(*ids), owners), strict=True))
        for session in found:
            session.state |= copy.deepcopy(shared[app_name,] | shared[app_name, session.user_id])
        found.sort(key=lambda session: (session.last_update_time, session.user_id, session.id))
        return ListSessionsResponse(sessions=found)

    async def delete_session(self, *, app_name: str, user_id: str, session_id: str) -> None:
        """Delete a session if it exists. User and app state is kept."""
        session_id = await self._stored_id(app_name, user_id, session_id)
        await self._connection.run(delete(self._scope(app_name, user_id, session_id)))

    async def get_user_state(self, *, app_name: str, user_id: str) -> dict[str, Any]:
        """Return a user's state, without the `user:` prefix on its keys."""
        state = await self._state_of(app_name, user_id)
        return {key.removeprefix(State.USER_PREFIX): value for key, value in state.items()}

    async def append_event(self, session: Session, event: Event) -> Event:
        """Store an event together with its state changes. See `append_events`."""
        return (await self.append_events(session, [event]))[0]

    async def append_events(self, session: Session, events: list[Event]) -> list[Event]:
        """Store several events atomically, skipping partial events.

        Raises StaleSessionError if the session has changed since you read it, and SessionNotFoundError if it
        was deleted. User and app state is written first, so it may change even if storing the events fails.
        """
        complete = [event for event in events if not event.partial]
        # Parallel agents share one object. It must know the first write before the second one is checked.
        async with self._locks.setdefault(id(session), asyncio.Lock()):
            if complete:
                session.last_update_time = await self._connection.run(self._append(session, complete))
            return [await BaseSessionService.append_event(self, session, event) for event in events]

    async def close(self) -> None:
        """Close the client if this service created it. The sessions remain in the cluster."""
        await self._connection.close()

    def _scope(self, *ids: str) -> Scope:
        """The session of an app, of one of its users, or of one of this user's sessions."""
        return Scope(f"{self._prefix}adk/{'/'.join(map(name_for, ids))}")

    async def _stored_id(self, app_name: str, user_id: str, session_id: str) -> str:
        """ADK's services remove spaces around an id, unless a session is stored with them."""
        if session_id != session_id.strip():
            scope = await self._connection.run(locate(self._scope(app_name, user_id, session_id)))
            layout = await self._connection.run(Layout.read(scope))
            if layout.head is None:
                return session_id.strip()
        return session_id

    async def _state_of(self, *ids: str) -> dict[str, Any]:
        try:
            scope = await self._connection.run(locate(self._scope(*ids)))
        except errors.Refused:
            # The user's state was erased, but their unsealed sessions remain.
            return {}
        _, state = await self._connection.run(despite_conflicts(lambda: _adk_state.read(scope)))
        return state

    async def _shared_state(self, app_name: str, user_id: str) -> dict[str, Any]:
        of_app, of_user = await asyncio.gather(self._state_of(app_name), self._state_of(app_name, user_id))
        return of_app | of_user

    async def _read(self, scope: Scope, ids: tuple[str, ...], config: GetSessionConfig) -> Session | None:
        scope = await self._connection.run(locate(scope))
        return await self._connection.run(despite_conflicts(lambda: _read_session(scope, ids, config)))

    def _locate_for_write(self, session: Session) -> Steps[Scope]:
        scope = self._scope(session.app_name, session.user_id, session.id)
        yield from link(scope, session.id)
        return (yield from locate_for_write(scope))

    def _create(self, session: Session, delta: Mapping[str, Any]) -> Steps[None]:
        scope = yield from self._locate_for_write(session)
        ids = {"app_name": session.app_name, "user_id": session.user_id, "session_id": session.id}

        def build(upload: _parts.Upload) -> Steps[Commit]:
            commit = Commit(scope, seen(HEAD, None)).set(
                HEAD, {"events": 0, "time": session.last_update_time}
            )
            return Layout(scope).change(upload, commit, _own(delta))

        try:
            yield from _parts.write(scope, build, lambda: create_session(scope, self._ttl_s, ids))
        except errors.Conflict:
            raise AlreadyExistsError(
                f"session {session.id!r} already exists; read it with get_session, or use another id"
            ) from None
        yield from self._write_shared(session, delta)

    def _append(self, session: Session, events: list[Event]) -> Steps[float]:
        """Returns the new time of the session."""
        scope = yield from self._locate_for_write(session)
        stored = [_parts.pack(_to_json(event), "an event") for event in events]
        delta: dict[str, Any] = {}
        for event in events:
            delta |= _to_json_state(event.actions.state_delta)
        layout = yield from Layout.read(scope)
        head = layout.head
        if head is None:
            raise _not_found(session)
        if head.value["time"] > session.last_update_time:
            raise _stale(session)
        # The time tells whether an object is stale, so it must grow even if a clock is behind.
        new_time = max(events[-1].timestamp, head.value["time"] + _TICK_S)

        def build(upload: _parts.Upload) -> Steps[Commit]:
            commit = yield from layout.change(upload, Commit(scope, seen(HEAD, head)), _own(delta))
            entries = yield from upload.fit(stored)
            commit.set(HEAD, {"events": head.value["events"] + len(entries), "time": new_time})
            return commit.extend(_EVENTS, entries)

        yield from apply_ttl(scope, self._ttl_s)
        yield from self._write_shared(session, delta)
        try:
            yield from _parts.write(scope, build)
        except errors.Conflict:
            raise _stale(session) from None
        except errors.SessionNotFoundError:
            raise _not_found(session) from None
        return float(new_time)

    def _write_shared(self, session: Session, delta: Mapping[str, Any]) -> Steps[None]:
        app = {"app_name": session.app_name}
        for prefix, ids in ((State.APP_PREFIX, app), (State.USER_PREFIX, app | {"user_id": session.user_id})):
            changes = {key: value for key, value in delta.items() if key.startswith(prefix)}
            if changes:
                scope = self._scope(*ids.values())
                # All users share the state of the app, so it must outlive the erasure of one.
                if prefix == State.USER_PREFIX:
                    scope = yield from locate_for_write(scope)
                else:
                    allow_writes(scope)
                yield from _adk_state.write_shared(scope, ids, changes)


def _parse_uri(uri: str, prefix: str, ttl_s: int | None) -> tuple[str, str, int | None]:
    """The cluster, the prefix and the time to live. Errors do not repeat `uri`, which can have a token."""
    address, _, query = uri.partition("://")[2].partition("?")
    others = []
    for option in filter(None, query.split("&")):
        name, _, text = option.partition("=")
        if name == "prefix":
            prefix = unquote(text)
        elif name != "ttl_s":
            others.append(option)
        elif text.isdecimal():
            ttl_s = int(text)
        else:
            raise errors.Invalid("ttl_s in the uri is not a number; use whole seconds, as in ttl_s=3600")
    if "://" in uri and address in ("", "/") and not others:
        return "", prefix, ttl_s
    return f"{_connection_string.SCHEME}{address}?{'&'.join(others)}".removesuffix("?"), prefix, ttl_s


async def _in_parallel(read: Callable[[T], Awaitable[R]], arguments: Iterable[T]) -> list[R]:
    """The results for all arguments, in their order."""
    pending, results = list(arguments), []
    for start in range(0, len(pending), _READS_MAX):
        results += await asyncio.gather(*map(read, pending[start : start + _READS_MAX]))
    return results


def _read_session(scope: Scope, ids: tuple[str, ...], config: GetSessionConfig) -> Steps[Session | None]:
    head, state = yield from _adk_state.read(scope)
    if head is None:
        return None
    # Later events are left out, because the state does not have their changes.
    end = head["events"]
    count = sys.maxsize if config.num_recent_events is None else config.num_recent_events
    # The times of events come from several clocks, so any event can be after a given time.
    needed = count if config.after_timestamp is None or count == 0 else sys.maxsize
    start = max(0, end - needed)
    entries = yield from read_list(scope, _EVENTS, start, end)
    if len(entries) < end - start:
        raise errors.Conflict(f"session {scope.id} was deleted while it was read", hint="read again")
    stored = yield from _parts.read_last(scope, entries, needed)
    if config.after_timestamp is not None:
        stored = [event for event in stored if event["timestamp"] >= config.after_timestamp][-count:]
    app_name, user_id, session_id = ids
    return Session(
        app_name=app_name,
        user_id=user_id,
        id=session_id,
        state=state,
        events=[_from_json(event) for event in stored],
        last_update_time=head["time"],
    )


def _lasting(delta: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in delta.items() if not key.startswith(State.TEMP_PREFIX)}


def _own(delta: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in delta.items() if not key.startswith(_SHARED)}


def _to_json(event: Event) -> dict[str, Any]:
    """An event as it is stored: without the temporary keys of the state."""
    actions = event.actions.model_copy(update={"state_delta": _lasting(event.actions.state_delta)})
    event = event.model_copy(update={"actions": actions})
    try:
        stored: dict[str, Any] = json.loads(event.model_dump_json(exclude_none=True, by_alias=False))
    except PydanticSerializationError:
        # Pydantic's JSON cannot have half of a surrogate pair, but its objects can.
        stored = event.model_dump(mode="json", exclude_none=True, by_alias=False)
    return stored


def _from_json(stored: Mapping[str, Any]) -> Event:
    try:
        return Event.model_validate_json(json.dumps(stored))
    except ValueError:
        return Event.model_validate(stored)


def _to_json_state(delta: Mapping[str, Any]) -> dict[str, Any]:
    """Changes of the state as ADK's databases store them: models keep their fields that are None."""
    lasting = _lasting(delta)
    try:
        state: dict[str, Any] = to_jsonable_python(lasting)
    except (PydanticSerializationError, ValueError):
        # This class has ADK's rules for bytes that are not text, and for objects without a JSON form.
        state = EventActions(state_delta=lasting).model_dump(mode="json", by_alias=True)["stateDelta"]
    return state


def _stale(session: Session) -> StaleSessionError:
    return StaleSessionError(
        f"session {session.id!r} has changed since it was read, so no event was stored; "
        "read it again with get_session"
    )


def _not_found(session: Session) -> SessionNotFoundError:
    return SessionNotFoundError(
        f"session {session.id!r} does not exist, so no event was stored; create it with create_session"
    )
