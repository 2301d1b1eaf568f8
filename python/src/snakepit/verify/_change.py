"""The readable fields of an event, computed from its bytes. Raises Damaged if the bytes are invalid."""

from __future__ import annotations

import re
import time
from base64 import b64encode
from collections.abc import Callable
from functools import lru_cache, partial
from math import prod
from struct import unpack
from typing import Any, Final, cast

from ._documents import document
from ._messages import MESSAGES
from ._reals import Real
from ._schema import NAMES
from ._wire import Damaged, Fields

Render = Callable[[Any], object]
Table = dict[str, tuple[str, Render]]

# Later times, in milliseconds, have no text.
TIME_MAX_MS: Final = 253_402_207_200_999
DIMENSIONS_MAX: Final = 32
# Types of array elements: format letter of `struct`, size in bytes.
DTYPES: Final = {
    "float16": ("e", 2),
    "float32": ("f", 4),
    "float64": ("d", 8),
    "int8": ("b", 1),
    "int16": ("h", 2),
    "int32": ("i", 4),
    "int64": ("q", 8),
    "uint8": ("B", 1),
    "uint16": ("H", 2),
    "uint32": ("I", 4),
    "uint64": ("Q", 8),
    "bool": ("B", 1),
}
# These types are not named in the JSON, because they are the default.
PLAIN_DTYPES: Final = frozenset({"float64", "int64"})

_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]*", re.ASCII)


@lru_cache(maxsize=1)
def _show_second(second: int) -> str:
    """The text of the last second is cached, because consecutive events often have the same one."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def show_time(ms: int) -> str:
    """A time as text."""
    if not 0 < ms <= TIME_MAX_MS:
        return ""
    second, rest = divmod(ms, 1000)
    return f"{_show_second(second)}.{rest:03d}Z"


def number(value: int) -> bytes:
    """An integer as JSON text."""
    return b"%d" % value


def _plain(value: object) -> object:
    return value


def show_bytes(value: bytes) -> object:
    """Bytes as JSON."""
    return {"__snakepit_bytes__": b64encode(value).decode()}


def _journaled(value: bytes) -> object:
    return show_bytes(value) if value else None


def _chunks(chunks: list[bytes]) -> object:
    return [show_bytes(chunk) for chunk in chunks]


def _documents(texts: list[str]) -> object:
    return [document(text) for text in texts]


def _big_integer(text: str) -> object:
    if not _INTEGER.fullmatch(text):
        raise Damaged("Value.big_integer_value is not a decimal number")
    return text.encode()


def _null(flag: bool) -> object:
    if not flag:
        raise Damaged("Value.null_value is false")
    return None


def show_array(array: Fields) -> object:
    """An embedding or a tensor as JSON."""
    dtype, shape, data = array["dtype"], array["shape"], array["data"]
    if dtype not in DTYPES:
        raise Damaged("Array.dtype is unknown")
    letter, size = DTYPES[dtype]
    count = prod(shape)
    if len(shape) > DIMENSIONS_MAX or count * size != len(data):
        raise Damaged("Array.data does not fit its shape")
    numbers = unpack(f"<{count}{letter}", data)
    elements: list[Any]
    if letter in "efd":
        elements = [Real(item, dtype == "float32") for item in numbers]
    elif dtype == "bool":
        elements = [flag != 0 for flag in numbers]
    else:
        elements = [number(item) for item in numbers]
    rendered: dict[str, object] = {"shape": [number(length) for length in shape], "data": elements}
    if dtype not in PLAIN_DTYPES:
        rendered["dtype"] = dtype
    return rendered


def _sealed(sealed: Fields) -> object:
    return {
        "__snakepit_sealed__": b64encode(sealed["data"]).decode(),
        "key_id": sealed["key_id"],
    }


_VALUES: Final[dict[str, Render]] = {
    "float_value": Real,
    "integer_value": number,
    "big_integer_value": _big_integer,
    "string_value": _plain,
    "boolean_value": _plain,
    "null_value": _null,
    "bytes_value": show_bytes,
    "map_json": document,
    "list_json": document,
    "array_value": show_array,
    "sealed_value": _sealed,
}


def _value(value: Fields | None) -> object:
    if value is None or value["kind"] is None:
        raise Damaged("the value is missing")
    kind, content = value["kind"]
    return _VALUES[kind](content)


def _render(table: Table, fields: Fields) -> dict[str, object]:
    return {
        name: fields[field] if render is _plain else render(fields[field])
        for name, (field, render) in table.items()
    }


def _table(message: str) -> Table:
    """The readable fields of a message: all except links to other events."""
    return {
        field.removesuffix("_json"): (field, _renderer(field, kind))
        for field, kind, *_ in MESSAGES[message].values()
        if field != "past"
    }


def _renderer(field: str, kind: str) -> Render:
    if field.endswith("_json"):
        return _documents if kind.startswith("repeated ") else document
    if kind == "bytes":
        return bytes.hex if field.endswith("_digest") or field in {"root", "hash", "digest"} else _journaled
    if kind in _RENDERERS:
        return _RENDERERS[kind]
    if kind.startswith("repeated "):
        table = _table(kind.removeprefix("repeated "))
        return lambda items: [_render(table, item) for item in items]
    if kind.startswith("optional "):
        return _or_null(_renderer(field, kind.removeprefix("optional ")))
    if kind in MESSAGES:
        return _or_null(partial(_render, _table(kind)))
    return _plain


def _or_null(render: Render) -> Render:
    return lambda value: None if value is None else render(value)


_RENDERERS: Final[dict[str, Render]] = {
    "uint64": number,
    "uint32": number,
    "repeated bytes": _chunks,
    "repeated string": _plain,
    "repeated uint64": lambda items: [number(item) for item in items],
    "map bytes": sorted,
    "map uint64": lambda items: {key: number(value) for key, value in items.items()},
    "Value": _value,
}
# The name of each event and the fields of `change`, by the field of the payload.
_EVENTS: Final = {field: (name, _table(name)) for field, name in NAMES.items()}

_CAUSES: Final = (
    ("request", "request_id"),
    ("call", "call_id"),
    ("tool", "tool"),
    ("worker", "worker"),
    ("code", "code"),
    ("tool_version", "tool_version"),
)


# Fields that events have got since their first release. They appear only if they differ from their defaults.
_ADDED: Final = {
    "UserPut": ("lifetime_ms",),
    "ClusterRestored": ("line", "rank", "incarnation", "is_copy", "removals"),
    "ListChanged": ("dropped",),
    "CallEnded": ("code", "tool_version"),
    "JobSubmitted": ("journal",),
    "JobStarted": ("paced_until_us", "safe_defaults"),
    "JobPostponed": ("variable", "by"),
    "JobStepStored": ("variable", "by", "event"),
    "JobEntryRecorded": ("exclude_submitter", "consumes_signal"),
    "OutageEnded": ("grace_max_ms", "downtime_ms"),
    "EventRemoved": ("stored_answer", "ended_job"),
}
# The same for the items of a list, with the list's name.
_ADDED_TO_ITEMS: Final = {
    "CallsRecorded": ("calls", ("code",)),
    "ClusterRestored": ("removals", ("rules", "calls")),
}


def _change(name: str, table: Table, payload: Fields) -> dict[str, object]:
    change = _render(table, payload)
    for field in _ADDED.get(name, ()):
        if not payload[field]:
            del change[field]
    if name in _ADDED_TO_ITEMS:
        items, added = _ADDED_TO_ITEMS[name]
        shown = cast("list[dict[str, object]]", change.get(items, ()))
        for item, shown_item in zip(payload[items], shown, strict=True):
            for field in added:
                if not item[field]:
                    del shown_item[field]
    return change


def readable(event: Fields) -> dict[str, object]:
    """All readable fields of an event, except its bytes and its hash."""
    if event["payload"] is None:
        raise Damaged("Event has no payload")
    if event["answer"] is not None and event["answer"]["kind"] is None:
        raise Damaged("Answer has no kind")
    field, payload = event["payload"]
    name, table = _EVENTS[field]
    cause = event["cause"]
    causes: dict[str, object] = {label: cause[key] for label, key in _CAUSES if cause[key]}
    if cause["node"]:
        causes["node"] = number(cause["node"])
    return {
        "position": number(event["position"]),
        "time": show_time(event["time_ms"]),
        "time_ms": number(event["time_ms"]),
        "session": event["session_id"],
        "revision": number(event["revision"]),
        "event": name,
        "change": _change(name, table, payload),
        "principal": event["principal"],
        "cause": causes,
        "raft_index": number(event["raft_index"]),
        "raft_term": number(event["raft_term"]),
    }
