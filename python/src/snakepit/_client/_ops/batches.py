"""Reads and writes of several variables at one moment."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from snakepit._client import _assignments
from snakepit._client._ops import lists, variables
from snakepit._client._scope import Call, Scope, Steps, or_empty
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _methods, _status
from snakepit.errors import Exhausted, SnakepitError, VariableNotFoundError

# How often variables that need several responses are read, if others change them meanwhile.
_ROUNDS_MAX: Final = 16


class Versions(dict[str, int]):
    """Maps variable names to new versions. For a non-atomic update, `errors` holds the rejected writes."""

    errors: dict[str, SnakepitError]

    def __init__(
        self, versions: Mapping[str, int], errors: Mapping[str, SnakepitError] | None = None
    ) -> None:
        super().__init__(versions)
        self.errors = dict(errors or {})


class Moment(NamedTuple):
    """Variables as they were at one moment, None for a missing one. Long lists are not complete."""

    variables: dict[str, pb.Variable | None]
    state: pb.SessionState


def get_many(
    scope: Scope, names: tuple[str, ...], *, include_metadata: bool, default: Any
) -> Steps[dict[str, Any]]:
    """The values of these names, or whole variables. Without a default, all must exist."""
    moment = yield from read_together(scope, names, include_metadata=include_metadata)
    missing = [name for name, found in moment.variables.items() if found is None]
    if missing and default is variables.NO_DEFAULT:
        raise not_found(missing)
    result: dict[str, Any] = {}
    for name, found in moment.variables.items():
        _assignments.note_read(scope.owner, scope.id, name, found)
        if found is None:
            result[name] = default
        elif include_metadata:
            result[name] = yield from variables.decode(scope, found)
        else:
            yield from lists.complete(scope, found)
            result[name] = scope.decode(found.value, found.binary_value)
    return result


def not_found(names: Iterable[str]) -> VariableNotFoundError:
    """The error of `get_many` for missing variables."""
    return VariableNotFoundError(
        f"Variable not found: {', '.join(names)}", hint="set it first, or pass a default to get_many"
    )


def read_together(
    scope: Scope, names: Iterable[str], *, include_metadata: bool = False, bypass_cache: bool = False
) -> Steps[Moment]:
    """Read variables as they are at one moment, also if they need several responses.

    The moment is that of the last response. A variable of an earlier response belongs to it, if the session
    had the same state then, or if the variable still has its version afterwards. Others are read again.
    """
    found: dict[str, pb.Variable | None] = dict.fromkeys(names)
    states: dict[str, pb.SessionState] = {}
    for _ in range(_ROUNDS_MAX):
        while True:
            # Missing variables have no version to compare, so each request asks for them.
            wanted = [name for name, variable in found.items() if variable is None]
            request = pb.BatchGetVariablesRequest(
                session_id=scope.id,
                variable_identifiers=wanted,
                include_metadata=include_metadata,
                bypass_cache=bypass_cache or bool(states),
                allow_unsent=True,
            )
            response = yield scope.call(_methods.GET_VARIABLES, request, lambda response: response)
            found.update(response.variables)
            if not states and not response.unsent_variables:
                return Moment(found, response.state)
            states.update(dict.fromkeys(response.variables, response.state))
            if not response.unsent_variables:
                break
            if not response.variables:
                raise _too_large(f"variable {response.unsent_variables[0]} does not fit into one response")
        earlier = {name: v for name, v in found.items() if v is not None and states[name] != response.state}
        current = (yield from variables.list_without_values(scope)) if earlier else []
        versions = {variable.id: variable.version for variable in current}
        changed = [
            name for name, variable in earlier.items() if versions.get(variable.id) != variable.version
        ]
        if not changed:
            return Moment(found, response.state)
        found.update(dict.fromkeys(changed))
    raise _too_large("the variables do not fit into one response, and changed while being read")


def _too_large(problem: str) -> Exhausted:
    error = Exhausted(f"{problem}; the limit is message_bytes_max", hint="read fewer variables at once")
    error.reason, error.limit = "too_large", "message_bytes_max"
    return error


def update(
    scope: Scope,
    values: Mapping[str, Any],
    *,
    atomic: bool,
    expected_versions: Mapping[str, int] | None,
    metadata: Mapping[str, str] | None,
) -> Call[Versions]:
    """Set several variables: all or none, or all that can be set."""
    request = pb.BatchSetVariablesRequest(
        session_id=scope.id,
        atomic=atomic,
        metadata=or_empty(metadata),
        expected_versions=expected_versions or {},
    )
    for name, value in values.items():
        encoded, payload = scope.codec.encode(value, name=f"variable {name}")
        request.updates[name].CopyFrom(encoded)
        if payload is not None:
            request.binary_updates[name] = payload

    def read(response: pb.BatchSetVariablesResponse) -> Versions:
        if atomic and (response.errors or not response.success):
            text = "; ".join(f"{name}: {reason}" for name, reason in sorted(response.errors.items()))
            kinds = set(response.error_kinds.values())
            details = response.error_details.get(max(response.errors, default=""))
            raise _status.from_refusal(text, kinds.pop() if len(kinds) == 1 else "", details)
        errors = {
            name: _status.from_refusal(
                reason, response.error_kinds.get(name, ""), response.error_details.get(name)
            )
            for name, reason in sorted(response.errors.items())
        }
        return Versions(dict(response.new_versions), errors)

    return scope.call(_methods.SET_VARIABLES, request, read)


keep_stored_path(__name__)
