"""A session service for Google's Agent Development Kit (ADK).

A session of ADK is a session of the cluster with these variables:

- `events`: the list of its events.
- `state`: the number of events, and the time of the last change. Each write changes it.
- `state/<key>`: one key of the state, with its value.

The keys of a user and those of an app have sessions of their own, with only the last kind of variable.
"""

from __future__ import annotations

import asyncio
import copy
import json
import time
import uuid
import weakref
from collections.abc import Mapping
from typing import Any, Final

from snakepit import errors
from snakepit._ops import sessions, variables
from snakepit._scope import Scope, Steps
from snakepit.integrations._extras import needs_extra
from snakepit.integrations._storage import (
    Cluster,
    Commit,
    Connection,
    create_session,
    find_sessions,
    find_variable,
    name_for,
    read_list,
    seen,
    write_or_create,
)

with needs_extra("google-adk"):
    from google.adk.errors import StaleSessionError
    from google.adk.errors.already_exists_error import AlreadyExistsError
    from google.adk.errors.session_not_found_error import SessionNotFoundError
    from google.adk.events import Event, EventActions
    from google.adk.sessions import BaseSessionService, Session, State
    from google.adk.sessions.base_session_service import GetSessionConfig, ListSessionsResponse

__all__ = ["SnakepitSessionService"]

_EVENTS: Final = "events"
_HEAD: Final = "state"
_SHARED: Final = (State.APP_PREFIX, State.USER_PREFIX)
_TICK_S: Final = 1e-6


class SnakepitSessionService(BaseSessionService):
    """Stores each session as `<prefix>adk/<app>/<user>/<id>`.

    `cluster` is an `AsyncClient`, or the endpoints for a new one. A session ends `ttl_s` seconds after its
    last use; the default is the longest time that the cluster allows. The state of users and apps always
    lives that long.
    """

    def __init__(self, cluster: Cluster = "", *, prefix: str = "", ttl_s: int | None = None) -> None:
        self._connection = Connection(cluster)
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
        """Create a session. Raises AlreadyExistsError if the user has one with this id."""
        session = Session(
            app_name=app_name,
            user_id=user_id,
            id=session_id or str(uuid.uuid4()),
            last_update_time=time.time(),
        )
        delta = _delta(_to_json(Event(author="user", actions=EventActions(state_delta=state or {}))))
        await self._connection.run(self._create(session, delta))
        session.state = _own(delta) | await self._shared_state(app_name, user_id)
        return session

    async def get_session(
        self, *, app_name: str, user_id: str, session_id: str, config: GetSessionConfig | None = None
    ) -> Session | None:
        """The session with its events, or None if it does not exist."""
        read = self._read(app_name, user_id, session_id, config or GetSessionConfig())
        session: Session | None = await self._connection.run(read)
        if session is not None:
            session.state |= await self._shared_state(app_name, user_id)
        return session

    async def list_sessions(self, *, app_name: str, user_id: str | None = None) -> ListSessionsResponse:
        """The sessions of a user, or of all users, without events. The one that changed last is last."""
        users = "*" if user_id is None else name_for(user_id)
        pattern = f"{self._scope(app_name).id}/{users}/*"
        no_events = GetSessionConfig(num_recent_events=0)
        shared: dict[str, dict[str, Any]] = {}
        found = []
        for name, (user, session_id) in await self._connection.run(
            find_sessions(pattern, "user_id", "session_id")
        ):
            # The pattern also matches the sessions of a service whose prefix is longer.
            if name != self._scope(app_name, user, session_id).id:
                continue
            session = await self._connection.run(self._read(app_name, user, session_id, no_events))
            if session is not None:
                if user not in shared:
                    shared[user] = await self._shared_state(app_name, user)
                session.state |= copy.deepcopy(shared[user])
                found.append(session)
        found.sort(key=lambda session: (session.last_update_time, session.user_id, session.id))
        return ListSessionsResponse(sessions=found)

    async def delete_session(self, *, app_name: str, user_id: str, session_id: str) -> None:
        """Delete a session, if it exists. The state of its user and its app stays."""
        await self._connection.send(sessions.close(self._scope(app_name, user_id, session_id), force=False))

    async def get_user_state(self, *, app_name: str, user_id: str) -> dict[str, Any]:
        """The state of a user. Its keys do not begin with `user:`."""
        _, state = await self._connection.run(_read_state(self._scope(app_name, user_id)))
        return {key.removeprefix(State.USER_PREFIX): value for key, value in state.items()}

    async def append_event(self, session: Session, event: Event) -> Event:
        """Store an event together with its changes of the state. See `append_events`."""
        return (await self.append_events(session, [event]))[0]

    async def append_events(self, session: Session, events: list[Event]) -> list[Event]:
        """Store all events or none. Partial events are left out.

        Raises StaleSessionError if the session was changed after this object was read, and
        SessionNotFoundError if it was deleted. The state of the user and of the app is written first, so it
        can change although the events are not stored.
        """
        complete = [event for event in events if not event.partial]
        # Parallel agents share one object. It must know the first write before the second one is checked.
        async with self._locks.setdefault(id(session), asyncio.Lock()):
            if complete:
                session.last_update_time = await self._connection.run(self._append(session, complete))
            return [await BaseSessionService.append_event(self, session, event) for event in events]

    async def close(self) -> None:
        """Close the client, if this object has created it. The sessions stay in the cluster."""
        await self._connection.close()

    def _scope(self, *ids: str) -> Scope:
        """The session of an app, of one of its users, or of one of this user's sessions."""
        return Scope(f"{self._prefix}adk/{'/'.join(map(name_for, ids))}")

    async def _shared_state(self, app_name: str, user_id: str) -> dict[str, Any]:
        (_, of_app), (_, of_user) = await asyncio.gather(
            self._connection.run(_read_state(self._scope(app_name))),
            self._connection.run(_read_state(self._scope(app_name, user_id))),
        )
        return of_app | of_user

    def _create(self, session: Session, delta: Mapping[str, Any]) -> Steps[None]:
        scope = self._scope(session.app_name, session.user_id, session.id)
        ids = {"app_name": session.app_name, "user_id": session.user_id, "session_id": session.id}
        commit = Commit(scope, seen(_HEAD, None)).set(_HEAD, {"events": 0, "time": session.last_update_time})
        write = _set_state(commit, _own(delta)).call()
        try:
            yield from write_or_create(write, create_session(scope, self._ttl_s, ids))
        except errors.Conflict:
            raise AlreadyExistsError(
                f"session {session.id!r} exists already; read it with get_session, or use another id"
            ) from None
        yield from self._write_shared(session, delta)

    def _read(
        self, app_name: str, user_id: str, session_id: str, config: GetSessionConfig
    ) -> Steps[Session | None]:
        scope = self._scope(app_name, user_id, session_id)
        head, state = yield from _read_state(scope)
        if head is None:
            return None
        # Later events are left out, because the state does not have their changes.
        end = head["events"]
        count = end if config.num_recent_events is None else config.num_recent_events
        # The times of events come from several clocks, so any event can be after a given time.
        start = max(0, end - count) if config.after_timestamp is None or count == 0 else 0
        stored = yield from read_list(scope, _EVENTS, start, end)
        if config.after_timestamp is not None:
            stored = [event for event in stored if event["timestamp"] >= config.after_timestamp][-count:]
        return Session(
            app_name=app_name,
            user_id=user_id,
            id=session_id,
            state=state,
            events=[Event.model_validate_json(json.dumps(event)) for event in stored],
            last_update_time=head["time"],
        )

    def _append(self, session: Session, events: list[Event]) -> Steps[float]:
        """Returns the new time of the session."""
        scope = self._scope(session.app_name, session.user_id, session.id)
        stored = [_to_json(event) for event in events]
        delta = {key: value for event in stored for key, value in _delta(event).items()}
        head = yield from find_variable(scope, _HEAD)
        if head is None:
            raise _not_found(session)
        if head.value["time"] > session.last_update_time:
            raise _stale(session)
        # The time tells whether an object is stale, so it must grow even if a clock is behind.
        new_time = max(events[-1].timestamp, head.value["time"] + _TICK_S)
        commit = Commit(scope, seen(_HEAD, head)).extend(_EVENTS, stored)
        commit.set(_HEAD, {"events": head.value["events"] + len(stored), "time": new_time})
        yield from self._write_shared(session, delta)
        try:
            yield _set_state(commit, _own(delta)).call()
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
                write = _set_state(Commit(scope), changes).call()
                yield from write_or_create(write, create_session(scope, None, ids))


def _to_json(event: Event) -> dict[str, Any]:
    """An event as it is stored: without the temporary keys of the state."""
    delta = event.actions.state_delta
    lasting = {key: value for key, value in delta.items() if not key.startswith(State.TEMP_PREFIX)}
    event = event.model_copy(update={"actions": event.actions.model_copy(update={"state_delta": lasting})})
    stored: dict[str, Any] = json.loads(event.model_dump_json(exclude_none=True, by_alias=False))
    return stored


def _delta(stored_event: Mapping[str, Any]) -> dict[str, Any]:
    return dict(stored_event["actions"]["state_delta"])


def _own(delta: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in delta.items() if not key.startswith(_SHARED)}


def _set_state(commit: Commit, changes: Mapping[str, Any]) -> Commit:
    for key, value in changes.items():
        commit.set(f"{_HEAD}/{name_for(key)}", {"key": key, "value": value})
    return commit


def _read_state(scope: Scope) -> Steps[tuple[dict[str, Any] | None, dict[str, Any]]]:
    """The variable `state` if there is one, and the keys of the state with their values."""
    try:
        found = yield from variables.list_all_variables(scope, f"{_HEAD}*")
    except errors.SessionNotFoundError:
        return None, {}
    values = {variable.name: variable.value for variable in found}
    head = values.pop(_HEAD, None)
    return head, {entry["key"]: entry["value"] for entry in values.values()}


def _stale(session: Session) -> StaleSessionError:
    return StaleSessionError(
        f"session {session.id!r} has changed since it was read, so no event was stored; "
        "read it again with get_session"
    )


def _not_found(session: Session) -> SessionNotFoundError:
    return SessionNotFoundError(
        f"session {session.id!r} does not exist, so no event was stored; create it with create_session"
    )
