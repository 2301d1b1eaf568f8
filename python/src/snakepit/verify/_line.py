"""Checks the lines of an export by comparing their readable fields with their bytes.

This is most of the verifier's work, so large exports use several processes. Results keep their order.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Generator, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from . import _wire
from ._change import number, readable
from ._documents import Json, NotJson, difference, from_base64, parse
from ._fault import Fault
from ._forms import Form
from ._schema import EVENT
from ._values import add_values

if TYPE_CHECKING:
    from concurrent.futures import Future

# For fewer events, starting processes takes longer than it saves.
EVENTS_MIN: Final = 10_000
JOBS_MAX: Final = 8
# The number of waiting batches per process.
BATCHES_PER_JOB: Final = 2


class Event(NamedTuple):
    """The stored bytes and the hash of a line. If `unknown` names a field, the rest was not compared."""

    data: bytes
    shown_hash: str
    unknown: str = ""
    is_removed: bool = False
    # The records in a `ClusterRestored`; None for other events.
    removals: Json = None


class Batch(NamedTuple):
    """The events before the first invalid line, and the error of that line."""

    events: list[Event]
    error: str | None


def read(lines: Sequence[bytes], first: int, form: Form) -> Batch:
    """Check lines, beginning at position `first`."""
    events = []
    for position, line in enumerate(lines, first):
        try:
            events.append(_read(line, position, form))
        except (Fault, NotJson, _wire.Damaged) as error:
            return Batch(events, str(error))
    return Batch(events, None)


def _read(line: bytes, position: int, form: Form) -> Event:
    fields = parse_line(line)
    hash_name, bytes_name = form.names
    encoded, shown_hash = fields.get(bytes_name), fields.get(hash_name)
    data = from_base64(encoded) if isinstance(encoded, str) else None
    if data is None:
        raise Fault(f"{bytes_name} is missing or not in base64")
    if not isinstance(shown_hash, str):
        raise Fault(f"{hash_name} is missing or not a string")
    if form.is_newer_format:
        return Event(data, shown_hash)
    try:
        event = readable_event(data, form.with_values)
    except _wire.UnknownField as error:
        return Event(data, shown_hash, str(error))
    if event["position"] != number(position):
        raise Fault(f"its bytes have position {cast(bytes, event['position']).decode()}")
    expected = {**form.show(event, fields), hash_name: shown_hash, bytes_name: encoded}
    if expected != fields:
        raise Fault(difference(expected, fields))
    change = cast("dict[str, Json]", event["change"])
    removals = change.get("removals", []) if event["event"] == "ClusterRestored" else None
    return Event(data, shown_hash, "", event["event"] == "EventRemoved", removals)


def readable_event(data: bytes, with_values: bool, *, for_display: bool = False) -> dict[str, object]:
    """The readable fields of a stored event. Raises Damaged."""
    event = _wire.decode(EVENT, data)
    shown = readable(event)
    if with_values:
        add_values(shown, event, for_display=for_display)
    return shown


def parse_line(line: bytes) -> dict[str, Json]:
    """The JSON object of a line. Raises Fault or NotJson."""
    if not line:
        raise Fault("the file ends before it")
    if not line.endswith(b"\n"):
        raise Fault("its line has no newline")
    if line.endswith(b"\r\n"):
        raise Fault("its line has a Windows line ending (CRLF); convert the file back to LF")
    try:
        text = line.decode()
    except UnicodeDecodeError:
        raise Fault("its line is not UTF-8") from None
    fields, end = parse(text)
    if not isinstance(fields, dict) or end != len(text) - 1:
        raise Fault("its line is not one JSON object")
    return fields


def jobs_for(events: int) -> int:
    """The number of processes for an export with this many events. 1 means only the current process."""
    # Processes must be forked, because a newly started one could not import a standalone copy of this
    # package.
    if events < EVENTS_MIN or sys.platform != "linux":
        return 1
    return min(JOBS_MAX, os.cpu_count() or 1)


def read_all(
    batches: Iterable[list[bytes]], first: int, form: Form, jobs: int
) -> Generator[Batch, None, None]:
    """The result of `read` for each batch. The first batch begins at position `first`."""
    if jobs == 1:
        for lines in batches:
            yield read(lines, first, form)
            first += len(lines)
        return
    import multiprocessing
    from concurrent.futures import ProcessPoolExecutor

    context = multiprocessing.get_context("fork")
    waiting: deque[Future[Batch]] = deque()
    with ProcessPoolExecutor(jobs, mp_context=context) as pool:
        try:
            for lines in batches:
                waiting.append(pool.submit(read, lines, first, form))
                first += len(lines)
                if len(waiting) > jobs * BATCHES_PER_JOB:
                    yield waiting.popleft().result()
            while waiting:
                yield waiting.popleft().result()
        finally:
            for future in waiting:
                future.cancel()
