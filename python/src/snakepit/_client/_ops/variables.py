"""Requests for single variables: their values, history, dependencies and access rules."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from snakepit._client import _assignments
from snakepit._client._constraints import check_constraints
from snakepit._client._lists import Items
from snakepit._client._ops import lists
from snakepit._client._scope import (
    Apply,
    Call,
    Page,
    Pause,
    Scope,
    Steps,
    all_items,
    or_empty,
    require_success,
    to_json,
)
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._proto.session_v1_pb2 import CommitRequest, RemoveDependencyRequest, Seen, SetAccessRequest
from snakepit._running import workflow_body, workflow_step
from snakepit._transport import _methods
from snakepit._values import _codec
from snakepit._values._change import Version, decode_version
from snakepit._values._variable import Registered, Variable, decode_variable
from snakepit.errors import Conflict, Invalid, VariableNotFoundError

# Variables per page of a list.
PAGE: Final = 1000
NO_DEFAULT: Final[Any] = object()

# The upper bound of the backoff after the first conflict, and after many.
_BACKOFF_FIRST_S: Final = 0.004
_BACKOFF_MAX_S: Final = 0.128

# Versions per page of a history.
HISTORY_PAGE: Final = 100
_HISTORY_PAGE_MAX: Final = 1000


def variable(scope: Scope, name: str, *, bypass_cache: bool = False) -> Steps[Variable]:
    """Read a variable with its properties."""
    return (yield from decode(scope, (yield from _read_and_note(scope, name, bypass_cache=bypass_cache))))


def decode(scope: Scope, found: pb.Variable) -> Steps[Variable]:
    """Decode a variable of a response. If it is a long list, read its items."""
    return decode_variable((yield from lists.complete(scope, found)), scope.codec)


def get(scope: Scope, name: str, default: Any = NO_DEFAULT) -> Steps[Any]:
    """The value, or the default if the variable does not exist. Its properties would take much longer."""
    try:
        found = yield from _read_and_note(scope, name)
    except VariableNotFoundError:
        if default is NO_DEFAULT:
            raise
        return default
    if found.unsent_items:
        yield from lists.complete(scope, found)
    return scope.decode(found.value, found.binary_value)


def exists(scope: Scope, name: str) -> Steps[bool]:
    """Whether the variable exists."""
    try:
        yield _read(scope, name)
    except VariableNotFoundError:
        return False
    return True


def _read_and_note(scope: Scope, name: str, *, bypass_cache: bool = False) -> Steps[pb.Variable]:
    """Read a variable, and make a following assignment conditional."""
    try:
        found: pb.Variable = yield _read(scope, name, bypass_cache=bypass_cache)
    except VariableNotFoundError:
        _assignments.note_read(scope.owner, scope.id, name, None)
        raise
    _assignments.note_read(scope.owner, scope.id, found.name, found)
    return found


def _read(scope: Scope, name: str, *, bypass_cache: bool = False) -> Call[pb.Variable]:
    request = pb.GetVariableRequest(
        session_id=scope.id, variable_identifier=name, bypass_cache=bypass_cache, allow_unsent=True
    )
    return scope.call(_methods.GET_VARIABLE, request, lambda response: response.variable)


def set_value(
    scope: Scope,
    name: str,
    value: Any,
    *,
    expected_version: int = 0,
    metadata: Mapping[str, str] | None = None,
) -> Call[int]:
    """Set the value. Returns the new version."""
    encoded, payload = scope.codec.encode(value, name=f"variable {name}")
    request = pb.SetVariableRequest(
        session_id=scope.id,
        variable_identifier=name,
        value=encoded,
        # An empty map costs as much as all other fields.
        metadata=metadata or None,
        expected_version=expected_version,
        binary_value=payload or b"",
    )
    return scope.call(_methods.SET_VARIABLE, request, lambda response: require_success(response).new_version)


def put(scope: Scope, name: str, value: Any) -> Steps[int]:
    """Set the value. If the variable does not exist, create one that takes values of all types."""
    if (seen := _assignments.precondition(scope.owner, scope.id, name)) is not None:
        try:
            return int((yield _set_or_create(scope, name, value, seen)))
        except Conflict:
            raise _assignments.conflict(name) from None
    # A commit is exact even while the cluster has nodes of 0.10.0, but it would take an id for a name.
    if not name.startswith("var_") or workflow_body.get() is not None or workflow_step.get() is not None:
        return int((yield _set_or_create(scope, name, value)))
    try:
        version: int = yield set_value(scope, name, value)
    except VariableNotFoundError:
        version = yield _set_or_create(scope, name, value)
    return version


def _set_or_create(scope: Scope, name: str, value: Any, *seen: Seen) -> Call[int]:
    encoded, payload = scope.codec.encode(value, name=f"variable {name}")
    request = CommitRequest(session_id=scope.id, seen=seen)
    request.changes.add(name=name, set=encoded, binary=payload or b"")
    return scope.call(_methods.COMMIT, request, lambda response: response.changed[name].version)


def change(
    scope: Scope,
    name: str,
    function: Callable[[Any], Any],
    *,
    default: Any = NO_DEFAULT,
    attempts: int,
    metadata: Mapping[str, str] | None,
) -> Steps[Any]:
    """Read the value, apply the function and write the result; repeat if another writer was faster."""
    for remaining, pause_s in zip(range(attempts - 1, -1, -1), conflict_delays(), strict=False):
        try:
            # After a conflict, a cache could return the old version again.
            current = yield from variable(scope, name, bypass_cache=True)
        except VariableNotFoundError:
            if default is NO_DEFAULT:
                raise
            value = yield Apply(function, default)
            write: Call[Any] = create(scope, name, value)
        else:
            value = yield Apply(function, current.value)
            write = set_value(scope, name, value, expected_version=current.version, metadata=metadata)
            # A variable that was deleted and created again can have the same version, but has another id.
            write.request.variable_identifier = current.id
        try:
            yield write
        except (Conflict, VariableNotFoundError):
            if not remaining:
                raise
            # A random pause would differ in a replay.
            if workflow_body.get() is None:
                yield Pause(pause_s)
        else:
            return value
    raise Invalid("attempts must be at least 1")


def register(
    scope: Scope,
    name: str,
    value: Any,
    type: str = "",  # noqa: A002
    *,
    constraints: Mapping[str, Any] | None = None,
    metadata: Mapping[str, str] | None = None,
    access: Mapping[str, Any] | None = None,
) -> Call[Registered]:
    """Create a variable. Its default type is that of the value."""
    encoded, payload = scope.codec.encode(value, type, name=f"variable {name}")
    check_constraints(type or _codec.type_name(encoded), constraints)
    request = pb.RegisterVariableRequest(
        session_id=scope.id,
        name=name,
        type=type or _codec.type_name(encoded),
        initial_value=encoded,
        constraints_json=to_json(constraints, "constraints") if constraints else "",
        metadata=or_empty(metadata),
        initial_binary_value=payload or b"",
        access_control_json=to_json(access, "access") if access is not None else "",
    )
    return scope.call(
        _methods.REGISTER_VARIABLE,
        request,
        lambda response: Registered(require_success(response).variable_id, response.version),
    )


def create(scope: Scope, name: str, value: Any) -> Call[int]:
    """Create a variable, or raise Conflict if it exists."""
    return _set_or_create(scope, name, value, Seen(name=name))


def delete(scope: Scope, name: str) -> Call[object]:
    """Delete a variable."""
    request = pb.DeleteVariableRequest(session_id=scope.id, variable_identifier=name)
    return scope.call(_methods.DELETE_VARIABLE, request, require_success)


def list_variables(
    scope: Scope, pattern: str = "", *, page_size: int = PAGE, values: bool = True
) -> Call[Page[pb.Variable]]:
    """The variables whose whole name matches the pattern. Each of them needs `decode`."""
    request = pb.ListVariablesRequest(
        session_id=scope.id, pattern=pattern, page_size=page_size, without_values=not values
    )
    return scope.pages(_methods.LIST_VARIABLES, request, lambda response: list(response.variables))


def list_all_variables(scope: Scope, pattern: str = "") -> Steps[list[Variable]]:
    """All variables whose whole name matches the pattern."""
    result: list[Variable] = Items()
    for found in (yield from all_items(list_variables(scope, pattern))):
        result.append((yield from decode(scope, found)))  # noqa: PERF401
    return result


def list_without_values(scope: Scope, pattern: str = "") -> Steps[list[pb.Variable]]:
    """The same, for callers that need no values."""
    return all_items(list_variables(scope, pattern, values=False))


def names(scope: Scope, pattern: str = "") -> Steps[list[str]]:
    """The names that match the pattern."""
    return [found.name for found in (yield from list_without_values(scope, pattern))]


def conflict_delays() -> Iterator[float]:
    """Exponential backoff in seconds, with jitter so that the same writers don't collide again."""
    longest = _BACKOFF_FIRST_S
    while True:
        yield random.uniform(0, longest)  # noqa: S311
        longest = min(2 * longest, _BACKOFF_MAX_S)


def history(
    scope: Scope, name: str, *, limit: int | None, before: int, page_max: int = HISTORY_PAGE
) -> Call[Page[Version]]:
    """The versions of a variable, newest first. Most readers stop early, so only later pages are large."""
    page_size = page_max if limit is None else min(limit, page_max)
    request = pb.GetVariableHistoryRequest(
        session_id=scope.id, variable_identifier=name, limit=page_size, before_version=before
    )
    # A workflow's journal has recorded the size of each page.
    next_page_max = _HISTORY_PAGE_MAX if workflow_body.get() is None else page_max

    def read(response: pb.GetVariableHistoryResponse) -> Page[Version]:
        items = [decode_version(entry, scope.codec) for entry in response.entries[:limit]]
        remaining = None if limit is None else limit - len(items)
        token = response.next_before_version
        if not token or remaining == 0:
            return Page(items, None)
        return Page(items, history(scope, name, limit=remaining, before=token, page_max=next_page_max))

    return scope.call(_methods.GET_VARIABLE_HISTORY, request, read)


def rollback(
    scope: Scope, name: str, version: int, *, expected_version: int, metadata: Mapping[str, str] | None
) -> Steps[Variable]:
    """Restore the value of an old version as a new version."""
    request = pb.RollbackVariableRequest(
        session_id=scope.id,
        variable_identifier=name,
        target_version=version,
        expected_version=expected_version,
        metadata=or_empty(metadata),
    )
    response = yield scope.call(_methods.ROLLBACK_VARIABLE, request, require_success)
    return (yield from decode(scope, response.variable))


def depend(scope: Scope, name: str, on: str, kind: str) -> Call[object]:
    """Record that variable `name` depends on variable `on`."""
    request = pb.AddDependencyRequest(
        session_id=scope.id, from_variable=name, to_variable=on, dependency_type=kind
    )
    return scope.call(_methods.ADD_DEPENDENCY, request, require_success)


def undepend(scope: Scope, name: str, on: str) -> Call[bool]:
    """Remove a dependency. Returns False if it did not exist."""
    request = RemoveDependencyRequest(session_id=scope.id, from_variable=name, to_variable=on)
    return scope.call(_methods.REMOVE_DEPENDENCY, request, lambda response: response.existed)


def set_access(scope: Scope, name: str, rules: Mapping[str, Any] | None) -> Call[None]:
    """Replace the access rules; empty rules remove all restrictions."""
    request = SetAccessRequest(
        session_id=scope.id,
        variable_identifier=name,
        access_control_json=to_json(rules, "rules") if rules else "",
    )
    return scope.call(_methods.SET_ACCESS, request, lambda _: None)
