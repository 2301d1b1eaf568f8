"""Reads that need several requests, because their values are too large for one response."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

from snakepit._client._ops.lists import is_unsent
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _encoding
from snakepit.errors import Exhausted, Refused

# Sends a request to the method with this name.
Send = Callable[[str, Any], Any]

_VERSIONS_PER_PAGE: Final = 1000


def many(
    send: Send, session_id: str, identifiers: list[str], *, include_metadata: bool = False
) -> dict[str, pb.Variable]:
    """The variables that exist, by identifier. Each of them needs `complete`."""
    found: dict[str, pb.Variable] = {}
    while identifiers:
        request = pb.BatchGetVariablesRequest(
            session_id=session_id,
            variable_identifiers=identifiers,
            include_metadata=include_metadata,
            allow_unsent=True,
        )
        response = send("GetVariables", request)
        found.update(response.variables)
        if len(response.unsent_variables) >= len(identifiers):
            raise Exhausted(f"variable {identifiers[0]} is larger than the limit message_bytes_max")
        identifiers = list(response.unsent_variables)
    return found


def complete(send: Send, session_id: str, variable: pb.Variable) -> None:
    """Give a long list its value, if the node has left it out.

    The stub of a context has only the calls of the bridge, so the items come from the list's history. No
    version in it ever changes.
    """
    if not is_unsent(variable):
        return
    newest: list[Any] = []
    # How many items at the end of a version the later versions have removed.
    removed = 0
    for version in _versions(send, session_id, variable):
        items = json.loads(version.value.value)
        newest.extend(reversed(items[: max(0, len(items) - removed)]))
        removed = max(0, removed - len(items)) + version.list_step.removed
        if len(newest) >= variable.unsent_items or version.update_type != "list_change":
            break
    if len(newest) < variable.unsent_items:
        raise Refused(f"the history of the list {variable.name} lacks some of its items")
    variable.value.type_url = f"{_encoding.URL_PREFIX}list"
    variable.value.value = json.dumps(newest[: variable.unsent_items][::-1], ensure_ascii=False).encode()


def _versions(send: Send, session_id: str, variable: pb.Variable) -> Iterator[pb.VariableHistoryEntry]:
    """The variable's version and all earlier ones, the newest first."""
    before = variable.version + 1
    while before:
        request = pb.GetVariableHistoryRequest(
            session_id=session_id,
            variable_identifier=variable.id,
            limit=_VERSIONS_PER_PAGE,
            before_version=before,
        )
        response = send("GetVariableHistory", request)
        yield from response.entries
        before = response.next_before_version
