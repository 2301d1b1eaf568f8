"""How exports show an event: as a JSON object or as a CloudEvent, in any format."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple, cast

from ._change import show_time
from ._documents import Json

FIRST_FORMAT: Final = "snakepit-export/1"
FORMATS: Final = tuple(f"snakepit-export/{number}" for number in range(1, 10))
FORMATS_WITH_VALUES: Final = FORMATS[4:]
FORMATS_WITH_REMOVALS: Final = FORMATS[7:]
JSONL: Final = "jsonl"
CLOUDEVENTS: Final = "cloudevents"
PARQUET: Final = "parquet"
FORMS: Final = (JSONL, CLOUDEVENTS, PARQUET)

# Exports of the first release do not show type and access rules of these events.
_WITHOUT_TYPE: Final = frozenset({"VariableSet", "VariableRolledBack", "VariableDeleted"})


def is_newer(name: object) -> bool:
    """Whether this is the name of a format that comes after all known ones."""
    found = re.fullmatch(r"snakepit-export/([1-9][0-9]{0,8})", name) if isinstance(name, str) else None
    return found is not None and int(found[1]) > len(FORMATS)


class Form(NamedTuple):
    """How the lines of an export show events. `source` is the field of CloudEvents; None for other lines."""

    source: str | None = None
    is_first_format: bool = False
    # In a newer format, only the hash and the stored bytes have a known meaning.
    is_newer_format: bool = False
    with_values: bool = False

    @property
    def names(self) -> tuple[str, str]:
        """The names of the hash and of the stored bytes in a line."""
        return ("hash", "bytes") if self.source is None else ("snakepithash", "snakepitbytes")

    def show(self, event: dict[str, object], line: dict[str, Json]) -> dict[str, object]:
        """The fields that the line of an event must have. `event` has all readable fields."""
        if self.is_first_format:
            _adapt(event, cast(Any, line if self.source is None else line.get("data")))
        return event if self.source is None else _cloud_event(event, self.source)


def _cloud_event(event: dict[str, object], source: str) -> dict[str, object]:
    optional = {"time": event["time"], "subject": event["session"]}
    return {
        "specversion": "1.0",
        "id": cast(bytes, event["position"]).decode(),
        "source": source,
        "type": f"snakepit.{event['event']}",
        "datacontenttype": "application/json",
        "data": event,
        **{name: value for name, value in optional.items() if value},
    }


def _adapt(event: dict[str, Any], line: Any) -> None:
    """Adapt an event to a line of the first format, which two releases wrote with different fields."""
    shown = line.get("change") if isinstance(line, dict) else None
    if not isinstance(shown, dict):
        return
    change = event["change"]
    if event["event"] in _WITHOUT_TYPE and not {"type", "access"} & shown.keys():
        del change["type"], change["access"]
    if event["event"] == "CallsRecorded" and isinstance(shown.get("calls"), list):
        for call, shown_call in zip(change["calls"], shown["calls"], strict=False):
            if isinstance(shown_call, dict) and "started" in shown_call:
                call["started"] = show_time(int(call["started_ms"]))
