"""How the state of an ADK session, user or app is stored in a session of the cluster.

Each key is a variable `state/<key>`, until a change does not fit into a commit, or the variables run out.
From then on, changes are added to a list of keys and values, which overrides these variables. The variable
`state-list` describes this list. When the list has grown by half, a new one with only the current values
replaces it.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from snakepit._client._ops import variables
from snakepit._client._scope import Call, Page, Scope, Steps
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit._values._variable import Variable, decode_variable
from snakepit.errors import Conflict, SessionNotFoundError
from snakepit.integrations import _parts
from snakepit.integrations._parts import Upload
from snakepit.integrations._storage import (
    Commit,
    create_session,
    despite_conflicts,
    find_variable,
    name_for,
    read_list,
    seen,
)

HEAD: Final = "state"
_LIST: Final = "state-list"
# What a changed variable counts for the size of a commit, so that a commit has at most 2,000.
_VARIABLE_BYTES: Final = 2048
# The other variables of the default limit are for large events.
_KEYS_MAX: Final = 3000
# A stored session that is already this full has no room for the list.
_FULL: Final = range(5990, 6001)
_GROWTH_BYTES_MIN: Final = 64 << 10


def read(scope: Scope) -> Steps[tuple[dict[str, Any] | None, dict[str, Any]]]:
    """The value of `HEAD` if there is one, and the keys in the order of their first write.

    Raises Conflict if the state has changed between two requests in a way that matters.
    """
    found, pages = yield from _read_variables(scope)
    head, listed = found.pop(HEAD, None), found.pop(_LIST, None)
    if (
        head is not None
        and pages > 1
        and seen(HEAD, (yield from find_variable(scope, HEAD))) != seen(HEAD, head)
    ):
        raise _changed(scope)
    # The id of a variable ends with the position of the event that has created it.
    ordered = sorted(found.values(), key=lambda variable: int(variable.id.rpartition("_")[2]))
    state = {entry["key"]: entry["value"] for entry in (_parts.unpack(each.value) for each in ordered)}
    if listed is not None:
        state.update((yield from _parts.read(scope, (yield from _read_entries(scope, listed.value)))))
    return None if head is None else head.value, state


def _read_variables(scope: Scope) -> Steps[tuple[dict[str, Variable], int]]:
    """The variables of the state by name, and the number of requests."""
    found: dict[str, Variable] = {}
    pages = 0
    call: Call[Page[pb.Variable]] | None = variables.list_variables(scope, f"{HEAD}*")
    while call is not None:
        try:
            page: Page[pb.Variable] = yield call
        except SessionNotFoundError:
            return {}, 0
        found |= {each.name: decode_variable(each, scope.codec) for each in page.items}
        call, pages = page.next_page, pages + 1
    return found, pages


def _read_entries(scope: Scope, listed: Mapping[str, Any]) -> Steps[list[Any]]:
    entries = yield from read_list(scope, listed["name"], 0, listed["length"])
    if len(entries) < listed["length"]:
        raise _changed(scope)
    return entries


def _changed(scope: Scope) -> Conflict:
    return Conflict(f"the state in session {scope.id} has changed while it was read", hint="read again")


@dataclass(frozen=True, slots=True)
class Layout:
    """What a writer must know about a session. The defaults describe a new one."""

    scope: Scope
    head: Variable | None = None
    listed: Variable | None = None
    variable_count: int = 0

    @staticmethod
    def read(scope: Scope) -> Steps[Layout]:
        """The layout of a session, which need not exist."""
        request = pb.BatchGetVariablesRequest(
            session_id=scope.id, variable_identifiers=(HEAD, _LIST), bypass_cache=True
        )
        try:
            response: pb.BatchGetVariablesResponse = yield scope.call(
                _methods.GET_VARIABLES, request, lambda response: response
            )
        except SessionNotFoundError:
            return Layout(scope)
        found = {name: decode_variable(each, scope.codec) for name, each in response.variables.items()}
        return Layout(scope, found.get(HEAD), found.get(_LIST), response.state.variables)

    def change(self, upload: Upload, commit: Commit, changes: Mapping[str, Any]) -> Steps[Commit]:
        """Add changes of the state to a commit, which raises Conflict if the layout has changed."""
        if not changes:
            return commit
        commit.require(seen(_LIST, self.listed))
        has_room = self.variable_count + len(changes) <= _KEYS_MAX or self.variable_count in _FULL
        if self.listed is None and has_room:
            entries = {key: _parts.pack({"key": key, "value": value}) for key, value in changes.items()}
            size = sum(_parts.size_of(entry) + _VARIABLE_BYTES for entry in entries.values())
            if size <= upload.room:
                upload.room -= size
                for key, entry in entries.items():
                    commit.set(f"{HEAD}/{name_for(key)}", entry)
                return commit
        return (yield from self._add_to_list(upload, commit, changes))

    def _add_to_list(self, upload: Upload, commit: Commit, changes: Mapping[str, Any]) -> Steps[Commit]:
        pairs = [_parts.pack(pair) for pair in changes.items()]
        listed = None if self.listed is None else dict(self.listed.value)
        if listed is not None:
            listed["room"] -= sum(map(_parts.size_of, pairs))
            if listed["room"] < 0:
                old = yield from _read_entries(self.scope, listed)
                current = dict((yield from _parts.read(self.scope, old))) | dict(changes)
                commit.delete(listed["name"], *_parts.lists_of(old))
                pairs, listed = [_parts.pack(pair) for pair in current.items()], None
        if listed is None:
            room = max(sum(map(_parts.size_of, pairs)) // 2, _GROWTH_BYTES_MIN)
            listed = {"name": f"changes/{uuid.uuid4().hex}", "length": 0, "room": room}
        entries = yield from upload.fit(pairs)
        listed["length"] += len(entries)
        return commit.extend(listed["name"], entries).set(_LIST, listed)


def write_shared(scope: Scope, ids: Mapping[str, str], changes: Mapping[str, Any]) -> Steps[None]:
    """Change the state of a user or an app, whatever others have written."""

    def build(upload: Upload) -> Steps[Commit]:
        layout = yield from Layout.read(scope)
        return (yield from layout.change(upload, Commit(scope), changes))

    return despite_conflicts(lambda: _parts.write(scope, build, lambda: create_session(scope, None, ids)))
