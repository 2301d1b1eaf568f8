"""Dependencies and access rules of variables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from snakepit._client._scope import Call, Scope, require_success, to_json
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods


def depend(scope: Scope, name: str, on: str, kind: str) -> Call[None]:
    """Record that variable `name` depends on variable `on`."""
    request = pb.AddDependencyRequest(
        session_id=scope.id, from_variable=name, to_variable=on, dependency_type=kind
    )
    return scope.call(_methods.ADD_DEPENDENCY, request, lambda response: _nothing(require_success(response)))


def undepend(scope: Scope, name: str, on: str) -> Call[bool]:
    """Remove a dependency. Returns False if it did not exist."""
    request = sessions.RemoveDependencyRequest(session_id=scope.id, from_variable=name, to_variable=on)
    return scope.call(_methods.REMOVE_DEPENDENCY, request, lambda response: response.existed)


def set_access(scope: Scope, name: str, rules: Mapping[str, Any] | None) -> Call[None]:
    """Replace the access rules; empty rules remove all restrictions."""
    request = sessions.SetAccessRequest(
        session_id=scope.id,
        variable_identifier=name,
        access_control_json=to_json(rules, "rules") if rules else "",
    )
    return scope.call(_methods.SET_ACCESS, request, _nothing)


def _nothing(_: object) -> None:
    return None
