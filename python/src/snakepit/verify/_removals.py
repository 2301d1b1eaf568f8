"""The records of restores that have removed old events, and whether they account for an export's gaps."""

from __future__ import annotations

from dataclasses import asdict, dataclass, fields
from typing import Final

from ._change import show_time
from ._documents import Json, format_json, from_hash
from ._fault import Fault

_NO_RECORD: Final = "removing events without a record is tampering: keep this export, and ask the operator"


@dataclass(frozen=True, slots=True)
class Removal:
    """One rewrite of the log. See `Removal` in events.proto."""

    before_ms: int
    position: int
    events: int
    named_sessions: int
    old_size: int
    time_ms: int
    old_root: str
    # Records omit these if they are 0.
    rules: int = 0
    calls: int = 0

    def as_json(self) -> dict[str, object]:
        """The fields as a record has them."""
        return {name: value for name, value in asdict(self).items() if value or name not in _ABSENT}

    def describe(self) -> str:
        """What was removed, and which log it was removed from."""
        scope = f" of {self.named_sessions} named session(s)" if self.named_sessions else ""
        calls = f" and {self.calls} call records" if self.calls else ""
        return (
            f"{self.events} events{calls}{scope} from before {show_time(self.before_ms)}, on "
            f"{show_time(self.time_ms)}; the old log had {self.old_size} events and the root {self.old_root}"
        )


_NUMBERS: Final = tuple(field.name for field in fields(Removal) if field.name != "old_root")
_ABSENT: Final[dict[str, Json]] = {"rules": b"0", "calls": b"0"}


def read(records: Json, label: str) -> tuple[Removal, ...]:
    """Read the JSON of one or more records. Raises Fault."""
    if not isinstance(records, list) or not records:
        raise Fault(f"the removals of {label} are {format_json(records)}, which is not a list of records")
    return tuple(_read_one(record, label) for record in records)


def _read_one(record: Json, label: str) -> Removal:
    known = _ABSENT | record if isinstance(record, dict) else {}
    numbers = {
        name: int(value)
        for name in _NUMBERS
        if isinstance(value := known.get(name), bytes) and value.isdigit() and len(value) <= 20
    }
    root = from_hash(known.get("old_root"))
    if root is None or len(numbers) < len(_NUMBERS):
        raise Fault(f"{label} has {format_json(record)}, which is not the record of a removal")
    return Removal(**numbers, old_root=root.hex())


class Coverage:
    """Checks that a record in the log accounts for all removed events. No signature covers the manifest's."""

    def __init__(self, claimed: tuple[Removal, ...], signed_to: int) -> None:
        self._claimed = claimed
        self._signed_to = signed_to
        self._events_max = sum(removal.events for removal in claimed)
        self._position_max = max((removal.old_size for removal in claimed), default=0)
        self._count = 0
        # The number of records in the last `ClusterRestored`.
        self._logged = 0
        # The first removed event that no logged record accounts for; 0 if there is none.
        self._unrecorded = 0

    def add_removed(self, position: int) -> None:
        """Count an `EventRemoved`. Raises Fault."""
        self._count += 1
        self._unrecorded = self._unrecorded or position
        if self._count > self._events_max or position > self._position_max:
            raise Fault("it was removed, but no record of a removal covers it", _NO_RECORD, position)

    def add_records(self, position: int, records: Json) -> None:
        """Take the removals of a `ClusterRestored`, which may be an empty list. Raises Fault."""
        logged = read(records, "the event") if records else ()
        if logged != self._claimed[: len(logged)]:
            raise Fault("it records a removal that the manifest doesn't have", position=position)
        if len(logged) < self._logged:
            raise Fault("it does not repeat the records of earlier removals", _NO_RECORD, position)
        self._logged = len(logged)
        # Anybody could have appended a record after the signed events.
        if logged == self._claimed and not self._unrecorded <= self._signed_to < position:
            self._unrecorded = 0

    def finish(self, last: int) -> None:
        """Fail unless all removed events have their record. Raises Fault."""
        if not self._unrecorded:
            return
        if self._unrecorded <= self._signed_to:
            last = self._signed_to
        if last > self._position_max:
            raise Fault("it was removed, but the log has no record of that", _NO_RECORD, self._unrecorded)
        raise Fault(
            "it was removed, but the export or its checkpoint ends before the record of that",
            f"get both up to event {self._position_max + 1} or later; until then, this may be tampering",
            self._unrecorded,
        )
