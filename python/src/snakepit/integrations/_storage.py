"""What all integrations need from a cluster: ids for any text, long lifetimes, and parts of lists."""

from __future__ import annotations

import hashlib
import json
import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client._aio_client import AsyncClient
from snakepit._client._ops import commits, sessions, variables
from snakepit._client._scope import Call, Pause, Scope, Steps, all_items
from snakepit._proto import session_v1_pb2 as pb
from snakepit._proto.snakepit_bridge_pb2 import HeartbeatRequest
from snakepit._transport import _methods, _status
from snakepit._values._variable import Variable
from snakepit.errors import Conflict, Invalid, SessionNotFoundError, VariableNotFoundError
from snakepit.integrations._fenced import fence
from snakepit.integrations._sealing import NO_USE, SEALED, is_erased, subject_of

T = TypeVar("T")

# A client that the caller closes, or the endpoints for a new one.
Cluster = AsyncClient | str | Sequence[str]

# The highest value of `limits.ttl_max_ms`: 100 years.
TTL_MAX_S: Final = 100 * 366 * 24 * 3600
# Three such names and a prefix fit into the 256 bytes of an id.
_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9_.@-]{1,48}")
_ALL_ITEMS: Final = 2**64 - 1


class Connection:
    """A client for asyncio, which is closed only if it was created here."""

    def __init__(self, cluster: Cluster, *, is_fenced: bool = False) -> None:
        """With `is_fenced`, jobs use the connection of their worker in place of the default cluster."""
        self._client = cluster if isinstance(cluster, AsyncClient) else AsyncClient(cluster)
        self._is_own = self._client is not cluster
        if is_fenced and not isinstance(cluster, AsyncClient):
            fence(self._client._sender, cluster)
        self.send = self._client._sender.send
        self.run = self._client._sender.run

    async def close(self) -> None:
        """Close the client, unless it belongs to the caller."""
        if self._is_own:
            await self._client.close()


def digest(text: str) -> str:
    """A hash of any text, in 40 characters."""
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:40]


def name_for(text: str) -> str:
    """A part of an id for any text. Simple texts stay readable, and no two texts get the same name."""
    return text if _PLAIN_NAME.fullmatch(text) else f"~{digest(text)}"


def within_ttl_limits(ttl_s: int, write: Callable[[int], Steps[T]]) -> Steps[T]:
    """Write with this time to live, or with the nearest one that the cluster allows."""
    try:
        return (yield from write(min(ttl_s, TTL_MAX_S)))
    except Invalid as error:
        limits = _status.ttl_limits_s(error)
        if limits is None:
            raise
    shortest_s, longest_s = limits
    return (yield from write(min(max(ttl_s, shortest_s), longest_s)))


def create_session(scope: Scope, ttl_s: int | None, ids: Mapping[str, Any]) -> Steps[bool]:
    """Create a session, unless it exists. Without `ttl_s`, it lives as long as the cluster allows.

    Its metadata has the `ids` of the framework as JSON, because they can contain any characters.
    """

    def create(ttl_s: int) -> Steps[bool]:
        metadata = {name: json.dumps(text) for name, text in ids.items()}
        return sessions.create(scope.id, ttl_s=ttl_s, metadata=metadata, subject=subject_of(scope))

    return within_ttl_limits(TTL_MAX_S, create) if ttl_s is None else create(ttl_s)


def apply_ttl(scope: Scope, ttl_s: int | None) -> Steps[None]:
    """Give this time to live to a session that may have been created with another one."""
    if ttl_s:
        request = HeartbeatRequest(session_id=scope.id, ttl_seconds=ttl_s)
        before_s = yield scope.call(_methods.HEARTBEAT, request, lambda done: done.previous_ttl_seconds)
        if before_s > ttl_s:
            logging.getLogger("snakepit").warning(
                "ttl_s has shortened the TTL of the existing session %r from %d s to %d s; hint: to keep the "
                "TTL of existing chats, write to them without ttl_s",
                scope.id,
                before_s,
                ttl_s,
            )


def without_use(scope: Scope) -> Scope:
    """The same session, for reads that do not extend its life."""
    return scope.with_metadata(NO_USE)


def despite_conflicts(operation: Callable[[], Steps[T]]) -> Steps[T]:
    """Repeat an operation after each conflict, as often as a transaction."""
    attempts = commits.Attempts()
    is_first = True
    while True:
        attempts.begin()
        try:
            return (yield from operation())
        except Conflict as conflict:
            # One attempt with large values can take longer than all attempts of a transaction.
            pause_s = 0.0 if is_first else attempts.pause_s(conflict)
        is_first = False
        yield Pause(pause_s)


def all_sessions(pattern: str) -> Steps[list[sessions.SessionInfo]]:
    """The sessions whose id matches the pattern."""
    return all_items(sessions.list_sessions(pattern))


def all_chats(pattern: str) -> Steps[dict[str, sessions.SessionInfo]]:
    """The matching sessions and their sealed forms, by the id without `sealed:`. Skips erased ones."""
    found = {info.id: info for info in (yield from all_sessions(pattern))}
    for info in (yield from all_sessions(SEALED + pattern)):
        if not (yield from is_erased(info.id)):
            found[info.id.removeprefix(SEALED)] = info
    return found


def find_sessions(pattern: str, *names: str) -> Steps[list[tuple[str, list[Any]]]]:
    """The id of each matching session that has the metadata `names`, with the ids that they contain."""
    found = yield from all_chats(pattern)
    return [
        (plain_id, [json.loads(info.metadata[name]) for name in names])
        for plain_id, info in found.items()
        if all(name in info.metadata for name in names)
    ]


def find_variables(scope: Scope, pattern: str) -> Steps[list[Variable]]:
    """The variables whose name matches the pattern. A session that does not exist has none."""
    try:
        return (yield from variables.list_all_variables(scope, pattern))
    except SessionNotFoundError:
        return []


def find_variable(scope: Scope, name: str) -> Steps[Variable | None]:
    """A variable, or None if it or its session does not exist."""
    try:
        return (yield from variables.variable(scope, name, bypass_cache=True))
    except (SessionNotFoundError, VariableNotFoundError):
        return None


def read_list(scope: Scope, name: str, start: int, end: int = _ALL_ITEMS) -> Steps[list[Any]]:
    """The items of a list from `start` to before `end`, as far as they exist."""
    items: list[Any] = []
    while (position := start + len(items)) < end:
        request = pb.ReadListRequest(session_id=scope.id, variable_identifier=name, limit=end - position)
        setattr(request, "from", position)
        try:
            part: pb.ReadListResponse = yield scope.call(_methods.READ_LIST, request, lambda part: part)
        except (SessionNotFoundError, VariableNotFoundError):
            break
        items.extend(scope.decode(item, b"") for item in part.items)
        end = min(end, part.length)
    return items


class Commit:
    """Changes that are written together. Unlike a transaction, it can rely on reads of any age.

    Values are JSON, or already encoded.
    """

    def __init__(self, scope: Scope, *seen: pb.Seen) -> None:
        """The commit raises Conflict if one of the variables is no longer as it was `seen`."""
        self._scope = scope
        self._request = pb.CommitRequest(session_id=scope.id, seen=seen)

    def require(self, condition: pb.Seen) -> Commit:
        """Add a condition."""
        self._request.seen.append(condition)
        return self

    def set(self, name: str, value: Any) -> Commit:
        """Set a variable."""
        self._request.changes.add(name=name, set=self._encode(value, name))
        return self

    def delete(self, *names: str) -> Commit:
        """Delete variables. The commit raises VariableNotFoundError if one does not exist."""
        for name in names:
            self._request.changes.add(name=name, delete=True)
        return self

    def extend(self, name: str, items: Iterable[Any]) -> Commit:
        """Add items to a list."""
        return self.change_list(name, pb.ListChange(), items)

    def change_list(self, name: str, change: pb.ListChange, items: Iterable[Any] = ()) -> Commit:
        """Change the end of a list, and then add items."""
        change.items.extend(self._encode(item, f"an item of {name}") for item in items)
        self._request.changes.add(name=name, list=change)
        return self

    def clear(self, name: str, *, expected_length: int | None = None) -> Commit:
        """Remove all items of a list."""
        return self.change_list(name, pb.ListChange(remove_last=_ALL_ITEMS, expected_length=expected_length))

    def call(self) -> Call[Mapping[str, pb.Changed]]:
        """The request. Its result describes each changed variable."""
        return self._scope.call(_methods.COMMIT, self._request, lambda response: response.changed)

    def _encode(self, value: Any, name: str) -> AnyMessage:
        return value if isinstance(value, AnyMessage) else self._scope.codec.encode(value, name=name)[0]


def seen(name: str, variable: Variable | pb.Changed | None) -> pb.Seen:
    """The condition that a variable is still as it was read or written. None: it does not exist."""
    if variable is None:
        return pb.Seen(name=name)
    variable_id = variable.id if isinstance(variable, Variable) else variable.variable_id
    return pb.Seen(name=name, variable_id=variable_id, version=variable.version)


def batches(items: Iterable[T], sizes: Iterable[int], size_max: int) -> Iterator[list[T]]:
    """Divide items into groups of at most this size. A larger item is a group by itself."""
    batch: list[T] = []
    total = 0
    for item, size in zip(items, sizes, strict=True):
        if batch and total + size > size_max:
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size
    if batch:
        yield batch
