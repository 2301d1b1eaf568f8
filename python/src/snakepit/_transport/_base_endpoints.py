"""Node selection and request headers, shared by the sync and async connections. No I/O."""

from __future__ import annotations

import functools
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, TypeVar

import grpc

from snakepit._proto.snakepit_bridge_pb2 import ExecuteToolRequest, ToolChunk
from snakepit._running import current, has_safe_defaults, workflow_body
from snakepit._transport import _attempts, _methods, _status, _trace_context
from snakepit._transport._absence import DefaultTargets, absence_of
from snakepit._transport._attempts import Attempts
from snakepit._transport._channels import LARGE_BYTES, MESSAGE_BYTES_MAX, Tls, token_header, wants_grpcio
from snakepit._transport._histories import Histories
from snakepit._transport._methods import A, Headers, Metadata, Method, Q
from snakepit._transport._nodes import Nodes, may_follow
from snakepit._transport._watchdog import Interrupt, Watchdog
from snakepit.errors import Invalid, SnakepitError, StreamInterrupted

NO_ENDPOINTS: Final = "name at least one node, for example 127.0.0.1:7001"
# The streams whose readers always resume on another node.
_RESUMABLE_PATHS: Final = frozenset(
    method.path
    for method in (
        _methods.WATCH_VARIABLES,
        _methods.WATCH_WITH_JOBS,
        _methods.READ_EVENTS,
        _methods.STREAM_JOB,
    )
)

S = TypeVar("S", bound="BaseStream")


class Pending(NamedTuple):
    """One of several requests that are sent together."""

    method: Method[Any, Any]
    request: Any
    headers: Headers
    attempts: Attempts


class BaseEndpoints(ABC):
    """Chooses the node of each request.

    A call goes to the nodes in turn until one accepts it, always with the same request id. With `spread`,
    successive calls begin at successive nodes, otherwise at the node that answered last. Calls with one
    response use `_http2`, and so do the streams of jobs and blocking log queries. Other streams use grpcio.
    """

    def __init__(
        self,
        targets: Sequence[str],
        tls: Tls | None = None,
        *,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        spread: bool = False,
        finds_nodes: bool = False,
    ) -> None:
        if not targets:
            raise Invalid("no endpoints", hint=NO_ENDPOINTS)
        self._nodes = Nodes(targets, finds_nodes=finds_nodes and may_follow(targets, tls))
        self._targets = self._nodes.targets
        # Only clients find nodes. The transaction of a tool does not know what its own client does.
        self._is_of_client = finds_nodes
        self._is_named = not isinstance(targets, DefaultTargets)
        self._tls = tls
        self._metadata = (*token_header(tls), *metadata)
        self._histories = Histories()
        self._timeout_s = timeout_s
        self._message_bytes_max = message_bytes_max
        self._spread = spread
        self._wants_grpcio = wants_grpcio()
        self._lock = threading.Lock()
        self._first = 0
        self._closed = False
        # Whether a node has ever answered a request.
        self._has_answered = False
        self._watchdog = Watchdog(self._nodes, tls)
        # The tools whose streams are jobs, according to a node's list or to their latest stream.
        self._job_tools: set[str] = set()

    @property
    def count(self) -> int:
        """The number of nodes."""
        return len(self._targets)

    @property
    def may_overlap(self) -> bool:
        """Whether independent requests should be sent at the same time, because a real node answers them.

        The in-memory node gets them in order, so that tests are deterministic.
        """
        return self._has_answered

    def explain(self, error: StreamInterrupted) -> StreamInterrupted:
        """The error to raise for a restart or a gap. Only the in-memory node can add its cause."""
        return error

    def budget_s(self, method: Method[Any, Any], timeout_s: float | None) -> float:
        """The time limit of a request: `timeout_s`, or the default if None. It may be infinite for tools."""
        return _attempts.budget_s(method, timeout_s, self._timeout_s)

    def avoid_last_node(self) -> None:
        """Begin the next request at another node than the one that answered last, which may be dead."""
        self._avoid(self._first)

    def _headers(self, method: Method[Q, A], request: Q, metadata: Metadata, request_id: str) -> Headers:
        """The headers of a request, with the current span, or else the trace of the running tool."""
        if (call := current.get()) is not None:
            call.check_subject(request)
            # A node can't tell by itself which job has opened a client.
            if self._is_of_client and not has_safe_defaults():
                metadata = (*metadata, (_methods.DEFAULTS, "earlier"))
        headers = _attempts.request_headers(method, self._metadata, metadata, request_id=request_id)
        trace = _trace_context.of_current_span()
        if not trace and self._is_of_client and call is not None:
            trace = call.trace
        # A caller can choose the trace of a call in its metadata, and nodes would prefer the header.
        if not trace or (method.runs_tool and _trace_context.PARENT in getattr(request, "metadata", ())):
            return headers
        names = (_trace_context.PARENT, _trace_context.STATE)
        return (*(header for header in headers if header[0] not in names), *trace)

    def _attempts_of(
        self,
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        more_time_s: Callable[[], float] | None = None,
    ) -> Attempts:
        may_wait = self._has_answered or timeout_s is not None or self._timeout_s is not None
        return Attempts(
            self._targets,
            self._begin(),
            _attempts.budget_s(method, timeout_s, self._timeout_s),
            deduplicated=method.deduplicated,
            repeatable=method.repeatable,
            runs_tool=method.runs_tool,
            waits=method.waits,
            is_bound=not self._is_of_client,
            final_reasons=method.final_reasons,
            absence=absence_of(self._targets, may_wait=may_wait, is_named=self._is_named),
            add_targets=self._nodes.add_named,
            more_time_s=more_time_s,
            request=request,
        )

    def _note_answer(self, attempts: Attempts) -> None:
        self._has_answered = True
        self._nodes.mark_alive(attempts.target)
        if not self._spread:
            self._first = attempts.index

    def _open_stream(
        self,
        kind: type[S],
        method: Method[Q, A],
        request: Q,
        timeout_s: float | None,
        headers: Headers,
    ) -> S:
        """Send a request to one node."""
        index = self._begin()
        limit_s = self.budget_s(method, timeout_s)
        call = self._streamer(self._targets[index], method, request)(
            request,
            timeout=None if math.isinf(limit_s) else limit_s,
            metadata=headers + self._histories.headers,
        )
        stream = kind(call, lambda: self._avoid(index), self._histories)
        if isinstance(request, ExecuteToolRequest):
            stream.on_first = functools.partial(self._note_tool, request.tool_name)
            stream.can_resume = request.tool_name in self._job_tools
        else:
            stream.can_resume = method.path in _RESUMABLE_PATHS
        stream.watched_by = self._watchdog, self._targets[index]
        return stream

    def _note_tool(self, name: str, first: ToolChunk) -> bool:
        (self._job_tools.add if first.job_update else self._job_tools.discard)(name)
        return bool(first.job_update)

    def _streamer(self, target: str, method: Method[Q, A], request: Q) -> Callable[..., Any]:
        """The function that opens the stream for this request."""
        return self._callable(target, method, streamed=True, is_patient=request.ByteSize() >= LARGE_BYTES)

    def _begin(self) -> int:
        if (body := workflow_body.get()) is not None:
            body.refuse("the workflow's function uses a client with its own endpoints, or an integration")
        if self._is_of_client and (call := current.get()) is not None:
            call.before_request()
        if not self._spread:
            self._first = self._nodes.instead_of(self._first)
            return self._first
        with self._lock:
            self._first = (self._first + 1) % len(self._nodes.configured)
            return self._nodes.instead_of(self._first)

    def _avoid(self, index: int) -> None:
        """Begin the next request at another node, because this node's stream broke."""
        with self._lock:
            if len(self._targets) == 1:
                self._nodes.add_named()
            self._nodes.mark_failed(self._targets[index])
            successor = self._nodes.instead_of(index)
            if self._first == index and not self._spread:
                self._first = successor if successor != index else (index + 1) % len(self._targets)

    @abstractmethod
    def _callable(
        self, target: str, method: Method[Q, A], *, streamed: bool = False, is_patient: bool = False
    ) -> Callable[..., Any]:
        """The function of grpcio that sends this method to this node."""


def stub_of(channel: Any, method: Method[Q, A], *, streamed: bool) -> Any:
    """The function that sends a method over a channel of grpcio."""
    return (channel.unary_stream if streamed else channel.unary_unary)(
        method.path,
        request_serializer=method.request.SerializeToString,
        response_deserializer=method.response.FromString,
    )


class BaseStream:
    """The state of a stream from one node."""

    __slots__ = (
        "__weakref__",
        "_call",
        "_closed",
        "_has_headers",
        "_histories",
        "_on_break",
        "can_resume",
        "on_first",
        "watched_by",
    )

    def __init__(self, call: Any, on_break: Callable[[], None], histories: Histories | None = None) -> None:
        self._call = call
        self._histories = histories
        self._has_headers = False
        self._on_break = on_break
        self._closed = False
        # Whether the reader would continue on another node. `on_first` decides that from the first response.
        self.can_resume = False
        self.on_first: Callable[[Any], bool] | None = None
        # The client's watchdog, and the stream's node.
        self.watched_by: tuple[Watchdog, str] | None = None

    def _begin_wait(self, interrupt: Interrupt) -> object:
        if self.watched_by is None or not self.can_resume:
            return None
        watchdog, target = self.watched_by
        return watchdog.begin(target, interrupt)

    def _end_wait(self, wait: object) -> None:
        if self.watched_by is not None:
            self.watched_by[0].end(wait)

    def _note_first(self, response: object) -> None:
        if self.on_first is not None:
            self.can_resume = self.on_first(response)

    def _failure(self, error: grpc.RpcError) -> SnakepitError:
        if self._histories is not None:
            self._histories.read_error(error)
        if _status.blames_node(error):
            self._on_break()
        return _status.from_rpc_error(error)


def log_index(headers: Any) -> int:
    """The log index in the headers of a response; 0 if it is missing."""
    for key, value in headers or ():
        if key == _methods.INDEX and value.isdecimal():
            return int(value)
    return 0
