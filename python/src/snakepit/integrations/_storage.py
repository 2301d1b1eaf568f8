"""What all integrations need from a cluster: ids for any text, long lifetimes, and parts of lists."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from snakepit import _methods
from snakepit._aio_client import AsyncClient
from snakepit._ops import sessions, variables
from snakepit._proto import session_v1_pb2 as pb
from snakepit._scope import Call, Page, Scope, Steps
from snakepit._variable import Variable
from snakepit.errors import Invalid, SessionNotFoundError, VariableNotFoundError

T = TypeVar("T")

# A client that the caller closes, or the endpoints for a new one.
Cluster = AsyncClient | str | Sequence[str]

# The highest value of `limits.ttl_max_ms`: 100 years.
TTL_MAX_S: Final = 100 * 366 * 24 * 3600
_TTL_LIMITS: Final = re.compile(r"the ttl is \d+ ms, it must be (\d+) to (\d+) ms")
# Three such names and a prefix fit into the 256 bytes of an id.
_PLAIN_NAME: Final = re.compile(r"[A-Za-z0-9_.@-]{1,48}")
_ALL_ITEMS: Final = 2**64 - 1


class Connection:
    """A client for asyncio, which is closed only if it was created here."""

    def __init__(self, cluster: Cluster) -> None:
        self._client = cluster if isinstance(cluster, AsyncClient) else AsyncClient(cluster)
        self._is_own = self._client is not cluster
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
        limits = _TTL_LIMITS.match(error.message)
        if limits is None:
            raise
    shortest_s, longest_s = -(-int(limits[1]) // 1000), int(limits[2]) // 1000
    return (yield from write(min(max(ttl_s, shortest_s), longest_s)))


def create_session(scope: Scope, ttl_s: int | None, ids: Mapping[str, str]) -> Steps[bool]:
    """Create a session, unless it exists. Without `ttl_s`, it lives as long as the cluster allows.

    Its metadata has the `ids` of the framework as JSON, because they can contain any characters.
    """

    def create(ttl_s: int) -> Steps[bool]:
        return sessions.create(
            scope.id,
            ttl_s=ttl_s,
            metadata={name: json.dumps(text) for name, text in ids.items()},
            enable_caching=False,
            cache_ttl_s=0,
            enable_telemetry=False,
            subject="",
        )

    return within_ttl_limits(TTL_MAX_S, create) if ttl_s is None else create(ttl_s)


def write_or_create(write: Call[T], create: Steps[bool]) -> Steps[T]:
    """Send a write. If its session does not exist, create the session first."""
    try:
        result: T = yield write
    except SessionNotFoundError:
        yield from create
        result = yield write
    return result


def find_sessions(pattern: str, *names: str) -> Steps[list[tuple[str, list[str]]]]:
    """The id of each matching session that has the metadata `names`, with the ids that they contain."""
    found: list[tuple[str, list[str]]] = []
    call: Call[Page[sessions.SessionInfo]] | None = sessions.list_sessions(sessions.SessionFilter(pattern))
    while call is not None:
        page: Page[sessions.SessionInfo] = yield call
        for info in page.items:
            if all(name in info.metadata for name in names):
                found.append((info.id, [json.loads(info.metadata[name]) for name in names]))  # noqa: PERF401
        call = page.next_page
    return found


def find_variable(scope: Scope, name: str) -> Steps[Variable | None]:
    """A variable, or None if it or its session does not exist."""
    try:
        variable = yield from variables.variable(scope, name, bypass_cache=True)
    except (SessionNotFoundError, VariableNotFoundError):
        return None
    return variable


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
    """Changes that are written together. Unlike a transaction, it can rely on reads of any age."""

    def __init__(self, scope: Scope, *seen: pb.Seen) -> None:
        """The commit raises Conflict if one of the variables is no longer as it was `seen`."""
        self._scope = scope
        self._request = pb.CommitRequest(session_id=scope.id, seen=seen)

    def set(self, name: str, value: Any) -> Commit:
        """Set a variable to a JSON value."""
        self._request.changes.add(name=name, set=self._scope.codec.encode(value, name=name)[0])
        return self

    def extend(self, name: str, items: Iterable[Any]) -> Commit:
        """Add JSON values to a list."""
        encoded = [self._scope.codec.encode(item, name=f"an item of {name}")[0] for item in items]
        self._request.changes.add(name=name, list=pb.ListChange(items=encoded))
        return self

    def clear(self, name: str, *, expected_length: int | None = None) -> Commit:
        """Remove all items of a list."""
        change = pb.ListChange(remove_last=_ALL_ITEMS, expected_length=expected_length)
        self._request.changes.add(name=name, list=change)
        return self

    def call(self) -> Call[Mapping[str, pb.Changed]]:
        """The request. Its result describes each changed variable."""
        return self._scope.call(_methods.COMMIT, self._request, lambda response: response.changed)


def seen(name: str, variable: Variable | pb.Changed | None) -> pb.Seen:
    """The condition that a variable is still as it was read or written. None: it does not exist."""
    if variable is None:
        return pb.Seen(name=name)
    variable_id = variable.id if isinstance(variable, Variable) else variable.variable_id
    return pb.Seen(name=name, variable_id=variable_id, version=variable.version)
