"""A log event converts its payload on first use, and still behaves like a plain dataclass."""

from __future__ import annotations

import dataclasses
import pickle

from snakepit._client._ops.log import LogEvent, decode_event
from snakepit._proto.cluster_v1_pb2 import StoredEvent
from snakepit._proto.events_v1_pb2 import Event


def test_copies_of_an_unread_event_have_its_change() -> None:
    def unread() -> LogEvent:
        return decode_event(StoredEvent(event=Event(variable_set={"name": "x"}).SerializeToString()))

    event = unread()
    assert event.change is event.change
    assert event.change == dataclasses.asdict(unread())["change"] == {"name": "x"}
    assert event == pickle.loads(pickle.dumps(unread())) == dataclasses.replace(unread())
    assert not hasattr(event, "other")
