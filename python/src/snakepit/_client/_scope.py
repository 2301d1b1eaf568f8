"""Calls as values: a request, and a function that reads its response. Nothing here sends requests."""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Generic, TypeVar, get_args

from google.protobuf.any_pb2 import Any as AnyMessage

from snakepit._client import _assignments
from snakepit._running import Running, current
from snakepit._transport import _methods, _status
from snakepit._transport._methods import A, Metadata, Method, Q
from snakepit._values._codec import Codec
from snakepit._values._forms import MisfitError, form
from snakepit._values._literals import Consistency
from snakepit.errors import Invalid, SnakepitError

R = TypeVar("R")
T = TypeVar("T")

DEFAULT: Final = Codec()
CONSISTENCIES: Final = tuple(filter(None, get_args(Consistency)))


@dataclass(frozen=True, slots=True)
class Call(Generic[R]):
    """A request, and the function that converts its response to a result."""

    method: Method[Any, Any]
    request: Any
    read: Callable[[Any], R]


@dataclass(frozen=True, slots=True)
class Apply:
    """A function of the caller that runs between two calls. For asyncio it may be a coroutine function."""

    function: Callable[[Any], Any]
    argument: Any


@dataclass(frozen=True, slots=True)
class Pause:
    """A pause between two calls."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Batch:
    """Calls that may be sent at the same time. Its result is a list of their results and errors."""

    calls: list[Call[Any]]

    @property
    def requests(self) -> list[tuple[Method[Any, Any], Any]]:
        """The method and the request of each call."""
        return [(call.method, call.request) for call in self.calls]

    def read(self, responses: list[Any]) -> list[Any]:
        """Convert the responses, and keep the errors among them."""
        results = []
        for call, response in zip(self.calls, responses, strict=True):
            try:
                results.append(response if isinstance(response, SnakepitError) else call.read(response))
            except SnakepitError as error:
                results.append(error)
        return results


Step = Call[Any] | Batch | Apply | Pause
# Several calls: yields each step, receives its result or error, and returns the final result.
Steps = Generator[Step, Any, R]


@dataclass(frozen=True, slots=True)
class Page(Generic[T]):
    """One page of a list. `next_page` is the call for the next page, None for the last one."""

    items: list[T]
    next_page: Call[Page[T]] | None


@dataclass(frozen=True, slots=True)
class Scope:
    """What the calls of one session have in common. Without an id, the scope of the whole cluster."""

    session_id: str = ""
    codec: Codec = DEFAULT
    metadata: Metadata = ()
    # In a tool: who has called it.
    caller: str = ""
    # In a tool that is no workflow: its call.
    owner: Running | None = field(default=None, compare=False, repr=False)

    @property
    def id(self) -> str:
        """The session's id. Raises Invalid if there is none."""
        if not self.session_id:
            raise Invalid("this call has no session, so it has no variables", hint="call with a session")
        return self.session_id

    @property
    def principal(self) -> str:
        """For whom the session acts, if `with_options` names somebody; otherwise empty."""
        return dict(self.metadata).get(_methods.PRINCIPAL, "")

    def with_metadata(self, metadata: Metadata) -> Scope:
        """The same scope, with more metadata on each request."""
        return replace(self, metadata=(*self.metadata, *metadata)) if metadata else self

    def call(self, method: Method[Q, A], request: Q, read: Callable[[A], R]) -> Call[R]:
        """Create a call with this scope's metadata."""
        _assignments.note_request(current.get(), method.name, request)
        if self.metadata:
            method = replace(method, metadata=(*method.metadata, *self.metadata))
        return Call(method, request, read)

    def pages(self, method: Method[Q, A], request: Any, items: Callable[[A], list[T]]) -> Call[Page[T]]:
        """Create the call for the first page of a list. Its messages have fields for the token of a page."""

        def read(response: Any) -> Page[T]:
            if not response.next_page_token:
                return Page(items(response), None)
            next_request = copy.deepcopy(request)
            next_request.page_token = response.next_page_token
            return Page(items(response), self.pages(method, next_request, items))

        return self.call(method, request, read)

    def decode(self, value: AnyMessage, binary: bytes) -> Any:
        """Decode a value of a response."""
        return self.codec.decode(value, binary or None)


def consistency_metadata(level: str) -> Metadata:
    """The metadata that requests weaker reads than linearizable ones; none if `level` is empty."""
    if level and level not in CONSISTENCIES:
        raise Invalid(f"consistency {level!r} is not known; use one of {', '.join(CONSISTENCIES)}")
    return ((_methods.CONSISTENCY, level),) if level else ()


CLUSTER_SCOPE: Final = Scope()


def principal_metadata(principal: object) -> Metadata:
    """The metadata that names the user for whom a request is made; none if `principal` is empty."""
    if not isinstance(principal, str):
        hint = "pass a string, for example str(user_id)"
        raise Invalid(f"principal is a {type(principal).__name__}; {hint}", hint=hint)
    return ((_methods.PRINCIPAL, principal),) if principal else ()


def all_items(next_page: Call[Page[T]] | None) -> Steps[list[T]]:
    """Read all pages of a list."""
    items: list[T] = []
    while next_page is not None:
        page: Page[T] = yield next_page
        items += page.items
        next_page = page.next_page
    return items


def require_success(response: Any) -> Any:
    """Return the response, or raise the error that it contains."""
    if not response.success:
        raise _status.from_refusal(response.error_message)
    return response


def to_json(settings: Mapping[str, Any], name: str) -> str:
    """Settings as JSON, with objects converted as in `_forms`. Raises Invalid if one cannot be converted."""
    try:
        return json.dumps(dict(settings), default=form)
    except MisfitError as error:
        raise error.as_invalid(f"something in {name}") from error.__cause__


def or_empty(metadata: Mapping[str, str] | None) -> Mapping[str, str]:
    """Optional metadata, for a request."""
    return metadata or {}
