"""The history of a variable, and rollbacks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from snakepit._client._ops import variables
from snakepit._client._scope import Call, Page, Scope, Steps, or_empty, require_success
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit._values._change import Version, decode_version
from snakepit._values._variable import Variable

# Entries per page.
PAGE: Final = 100


def history(scope: Scope, name: str, *, limit: int | None, before: int) -> Call[Page[Version]]:
    """The versions of a variable, newest first."""
    page_size = PAGE if limit is None else min(limit, PAGE)
    request = pb.GetVariableHistoryRequest(
        session_id=scope.id, variable_identifier=name, limit=page_size, before_version=before
    )

    def read(response: pb.GetVariableHistoryResponse) -> Page[Version]:
        items = [decode_version(entry, scope.codec) for entry in response.entries[:limit]]
        remaining = None if limit is None else limit - len(items)
        token = response.next_before_version
        has_more = bool(token) and remaining != 0
        return Page(items, history(scope, name, limit=remaining, before=token) if has_more else None)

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
    return (yield from variables.decode(scope, response.variable))
