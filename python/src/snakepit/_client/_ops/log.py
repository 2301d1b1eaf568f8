"""The event log: queries, events, and the state of a reader that survives the death of its node. No IO."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.json_format import MessageToDict

from snakepit._client._scope import Call, Steps
from snakepit._proto import cluster_v1_pb2 as cluster
from snakepit._proto import events_v1_pb2 as events
from snakepit._stored_paths import keep_stored_path
from snakepit._transport import _attempts, _methods, _status
from snakepit._values._change import Cause
from snakepit._values._encoding import decode_json
from snakepit._values._event_fields import fields_of
from snakepit._values._from_message import from_message
from snakepit.errors import Invalid, SnakepitError, Unavailable

_KINDS: Final = {
    field.name: field.message_type.name
    for field in events.Event.DESCRIPTOR.oneofs_by_name["payload"].fields
    if field.message_type is not None
}


@dataclass(frozen=True, slots=True)
class LogEvent:
    """An event in the cluster's event log.

    - `kind`: the event type, such as `VariableSet`.
    - `fields`: the payload as Python values, such as `event.fields["value"]`.
    - `change`: the same payload in protobuf's JSON form, where large numbers are strings. The schema is
      proto/snakepit/events/v1/events.proto.
    - `hash`: the event's hash in the hash chain.
    - `data`: the stored bytes, which the hash chain and the Merkle tree cover.
    """

    position: int
    time: datetime
    session_id: str
    revision: int
    kind: str
    change: dict[str, Any]
    cause: Cause
    raft_index: int
    raft_term: int
    hash: bytes
    data: bytes

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name not in _LAZY_FIELDS:
                raise AttributeError(f"'LogEvent' object has no attribute {name!r}", name=name, obj=self)
            value = _LAZY_FIELDS[name](events.Event.FromString(self.data))
            object.__setattr__(self, name, value)
            return value

    @property
    def fields(self) -> dict[str, Any]:
        """The event's fields as Python values. Values from sealed sessions are encrypted.

        Calls, jobs and steps have their decoded arguments or results in `fields["values"]`.
        """
        # Imported late, because loading the verifier's tables would slow down the start of every client.
        from snakepit.verify._values import to_text, values_of

        event = events.Event.FromString(self.data)
        payload = event.WhichOneof("payload")
        fields = fields_of(getattr(event, payload)) if payload else {}
        values = values_of(self.kind, fields, for_display=True)
        if values is not None:
            text = to_text(values).encode()
            try:
                fields["values"] = decode_json(text)
            except Invalid:
                # The log also has arguments that their tool has rejected, such as malformed markers.
                fields["values"] = json.loads(text)
        return fields


def decode_event(stored: cluster.StoredEvent) -> LogEvent:
    """Decode an event."""
    event = events.Event.FromString(data := stored.event)
    # The constructor would need the lazy fields.
    decoded, assign = object.__new__(LogEvent), object.__setattr__
    assign(decoded, "position", event.position)
    assign(decoded, "time", datetime.fromtimestamp(event.time_ms / 1000, UTC))
    assign(decoded, "session_id", event.session_id)
    assign(decoded, "revision", event.revision)
    assign(decoded, "kind", _KINDS.get(event.WhichOneof("payload") or "", ""))
    assign(decoded, "raft_index", event.raft_index)
    assign(decoded, "raft_term", event.raft_term)
    assign(decoded, "hash", stored.hash)
    assign(decoded, "data", data)
    return decoded


def _change_of(event: events.Event) -> dict[str, Any]:
    field = event.WhichOneof("payload")
    return MessageToDict(getattr(event, field), preserving_proto_field_name=True) if field else {}


def _cause_of(event: events.Event) -> Cause:
    principal = event.principal
    return from_message(Cause, event.cause, principal=principal.name, principal_verified=principal.verified)


# Each of these costs more than the rest of an event, so its first use converts it.
_LAZY_FIELDS: Final = {"change": _change_of, "cause": _cause_of}


@dataclass(frozen=True, slots=True)
class LogQuery:
    """The events to read. An event must match all given filters."""

    session: str
    events: Sequence[str]
    # The other fields of `EventFilter`, except for its times.
    filters: Mapping[str, Any]
    since: datetime | None
    until: datetime | None
    start: int
    end: int
    limit: int
    follow: bool
    previous_hash: bytes = b""


class LogState:
    """The state of one reader. After `TIMEOUT_S` seconds without a working node, it gives up."""

    # The log has no initial values; see `WatchState`.
    needs_initial_values: Final = False

    def __init__(self, query: LogQuery) -> None:
        if isinstance(query.events, str):
            raise Invalid(
                "events is a string", hint="pass a list of event kinds, for example ['VariableSet']"
            )
        self._query = query
        self._next = max(1, query.start)
        self._previous_hash = query.previous_hash
        self._count = 0
        self._position = 0
        self._attempt = 0
        self._failing_since: float | None = None
        self._error: SnakepitError | None = None
        self._opened_at: float | None = None
        self._has_checked_removals = False

    @property
    def position(self) -> int:
        """The position of the last event that was passed on; 0 before the first event."""
        return self._position

    @property
    def ends(self) -> bool:
        """Whether the end of the stream is the end of the iteration."""
        return not self._query.follow or self._is_full

    @property
    def _is_full(self) -> bool:
        return 0 < self._query.limit <= self._count

    def call(self) -> Call[cluster.StoredEvent]:
        """The request that continues the reading."""
        query = self._query
        request = cluster.ReadEventsRequest(
            from_position=self._next,
            to_position=query.end,
            limit=max(1, query.limit - self._count) if query.limit else 0,
            session_id=query.session,
            follow=query.follow,
            previous_hash=self._previous_hash,
            with_previous=query.follow and not self._previous_hash,
            filter=cluster.EventFilter(
                events=query.events,
                since_ms=filter_ms(query.since),
                until_ms=filter_ms(query.until),
                **query.filters,
            ),
        )
        return Call(_methods.READ_EVENTS, request, lambda message: message)

    def preview(self, limit: int) -> LogState:
        """Another reader of the same events, from the beginning. It reads `limit` events at most."""
        limit = min(self._query.limit or limit, limit)
        return LogState(replace(self._query, follow=False, limit=limit))

    def stream_opened(self, index: int) -> tuple[()]:  # noqa: ARG002
        """Called when a node accepts the request; see `WatchState`."""
        self._opened_at = time.monotonic()
        return ()

    def warn_of_removals(self) -> Steps[None]:
        """Warn once if the filters hide removed events, so that the result doesn't pass for complete."""
        query = self._query
        hides_kind = bool(query.events) and "EventRemoved" not in query.events
        if self._has_checked_removals or not (query.session or hides_kind or any(query.filters.values())):
            return
        self._has_checked_removals = True
        try:
            status = yield Call(_methods.STATUS, cluster.StatusRequest(), lambda response: response)
        except SnakepitError:
            # The open stream reports its own failures.
            return
        cuts_ms = [
            removal.before_ms
            for removal in status.history.removals
            if query.start <= removal.position and filter_ms(query.since) < removal.before_ms
        ]
        if cuts_ms:
            # This is no `warnings.warn`, which ends programs that treat warnings as errors.
            logging.getLogger("snakepit.log").warning(
                "some history before %s was removed, so this search of the log may be incomplete",
                f"{datetime.fromtimestamp(max(cuts_ms) / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}",
            )

    def missing_items(self, message: cluster.StoredEvent) -> None:
        """Events are always complete; see `WatchState`."""

    def accept(self, message: cluster.StoredEvent) -> LogEvent | None:
        """The event to pass on; None if it was passed on before."""
        self._attempt = 0
        self._failing_since = self._error = None
        if not message.event:
            # The answer to `with_previous`.
            self._previous_hash = message.hash
            return None
        if message.position < self._next or self._is_full:
            return None
        self._next = message.position + 1
        self._previous_hash = message.hash
        self._position = message.position
        self._count += 1
        return decode_event(message)

    def delay_after(self, error: SnakepitError | None) -> float:
        """The delay in seconds before the next attempt. Raises the error if a retry cannot help."""
        if error is not None and not _status.is_resumable(error):
            raise error
        now = time.monotonic()
        opened_at, self._opened_at = self._opened_at, None
        # A follower may get no event between two failures. It also waits for an unready node to recover.
        was_stable = opened_at is not None and now - opened_at >= _attempts.ATTEMPT_TIMEOUT_S
        is_released = error is not None and error.reason == _status.NOT_READY
        if self._failing_since is None or (self._query.follow and (was_stable or is_released)):
            self._failing_since, self._error = now, None
        self._error = _status.error_to_report(self._error, error)
        if now - self._failing_since >= _attempts.TIMEOUT_S:
            raise self._error or Unavailable("the nodes keep closing the stream")
        self._attempt += 1
        return 0.0 if self._attempt == 1 else _attempts.backoff_s(self._attempt, 1)


def filter_ms(moment: datetime | None) -> int:
    """A limit of a time range as requests have it; 0 for none."""
    if moment is None:
        return 0
    if moment.tzinfo is None:
        raise Invalid("a time has no time zone", hint="use an aware datetime, for example datetime.now(UTC)")
    return max(1, round(moment.timestamp() * 1000))


keep_stored_path(__name__)
