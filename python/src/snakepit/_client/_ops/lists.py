"""Reads of lists that are too long for one response. All parts belong to one version of the list."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client._scope import Scope, Steps
from snakepit._proto import session_v1_pb2 as sessions
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods
from snakepit._values import _encoding
from snakepit.errors import Refused, VariableNotFoundError

_ITEMS_MAX: Final = 2**63


@dataclass(frozen=True, slots=True)
class Tail:
    """The last items of one version of a list, in their order. A step's uncommitted list has no `id`."""

    id: str
    version: int
    items: list[AnyMessage]


def is_unsent(variable: pb.Variable) -> bool:
    """Whether a node has left out the value, because it is a long list."""
    return variable.unsent_items > 0 and not variable.HasField("value")


def complete(scope: Scope, variable: pb.Variable) -> Steps[pb.Variable]:
    """Give the variable its value, if a node has left it out. Returns the same object."""
    if is_unsent(variable):
        items = yield from last_of(scope, variable, variable.unsent_items)
        variable.value.CopyFrom(AnyMessage(type_url=f"{_encoding.URL_PREFIX}list", value=_joined(items)))
    return variable


def decode(items: list[AnyMessage]) -> list[Any]:
    """The values of items. One text for all of them takes much less time than one for each."""
    values: list[Any] = _encoding.decode_json(_joined(items))
    return values


def _joined(items: list[AnyMessage]) -> bytes:
    return b"[%b]" % b",".join([item.value for item in items])


def last_of(scope: Scope, variable: pb.Variable, count: int) -> Steps[list[AnyMessage]]:
    """The last items of a list that a node has left out, as they were in that version."""
    request = _request(scope, variable.id, count)
    request.at_position = variable.unsent_position
    return (yield from _read_on(scope, variable.name, request, []))


def tail(scope: Scope, name: str, count: int) -> Steps[Tail]:
    """The last items of a list as it is now. Raises VariableNotFoundError, or Invalid if it is no list."""
    request = _request(scope, name, count)
    first: sessions.ReadListResponse = yield scope.call(_methods.READ_LIST, request, lambda part: part)
    count = min(count, first.length)
    newest = first.items[:]
    if len(newest) >= count:
        return Tail(first.variable_id, first.version, newest[:count][::-1])
    request = _request(scope, first.variable_id, count)
    request.page_token = first.next_page_token
    items = yield from _read_on(scope, name, request, newest)
    return Tail(first.variable_id, first.version, items)


def length(scope: Scope, name: str) -> Steps[int]:
    """The number of items of a list; 0 if it is missing."""
    try:
        return int((yield scope.call(_methods.READ_LIST, _request(scope, name, 1), lambda part: part.length)))
    except VariableNotFoundError:
        return 0


def _request(scope: Scope, identifier: str, count: int) -> sessions.ReadListRequest:
    return sessions.ReadListRequest(
        session_id=scope.id,
        variable_identifier=identifier,
        limit=min(max(count, 1), _ITEMS_MAX),
        newest_first=True,
    )


def _read_on(
    scope: Scope, name: str, request: sessions.ReadListRequest, newest: list[AnyMessage]
) -> Steps[list[AnyMessage]]:
    """Add older items to the `newest` until there are `request.limit`. Returns all in their order."""
    count = request.limit
    while len(newest) < count:
        request.limit = count - len(newest)
        part: sessions.ReadListResponse = yield scope.call(_methods.READ_LIST, request, lambda part: part)
        if not part.items and part.next_page_token in ("", request.page_token):
            raise Refused(f"a node sent only {len(newest)} of {count} items of the list {name}")
        newest.extend(part.items)
        request.page_token = part.next_page_token
    return newest[:count][::-1]
