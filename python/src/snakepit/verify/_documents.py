"""Parses JSON losslessly, decodes canonical base64 and hex, and describes how two values differ.

A number is represented by its text, as bytes. So it differs from every string, and keeps all its digits.
"""

from __future__ import annotations

import binascii
import json
import re
from collections.abc import Callable
from typing import Final, TypeAlias, cast

Json: TypeAlias = "bool | bytes | str | list[Json] | dict[str, Json] | None"

# The maximum depth of a document.
DEPTH_MAX: Final = 127
SHOWN_CHARS: Final = 60

_HEX: Final = re.compile(r"[0-9a-f]*")


class NotJson(ValueError):
    """Text that is not JSON, or an object with a duplicate key."""


def _unique(pairs: list[tuple[str, Json]]) -> dict[str, Json]:
    result = dict(pairs)
    if len(result) != len(pairs):
        names = [name for name, _ in pairs]
        duplicate = next(name for name in names if names.count(name) > 1)
        raise NotJson(f"the key {format_json(duplicate)} occurs twice in an object")
    return result


def _real(text: str) -> bytes:
    """The text of a float, with a sign in its exponent: `e+5`."""
    mantissa, mark, exponent = text.lower().partition("e")
    if mark and exponent[0] not in "+-":
        exponent = "+" + exponent
    return (mantissa + mark + exponent).encode()


def _constant(text: str) -> Json:
    raise NotJson(f"{text} is not JSON")


def _decoder(pairs: Callable[[list[tuple[str, Json]]], Json]) -> json.JSONDecoder:
    return json.JSONDecoder(
        object_pairs_hook=pairs, parse_int=str.encode, parse_float=_real, parse_constant=_constant
    )


_STRICT: Final = _decoder(_unique)
# Accepts duplicate keys; the last value counts.
_LENIENT: Final = _decoder(dict)
# Turns objects into lists, which keep the values of duplicate keys.
_FLAT: Final = _decoder(lambda pairs: [part for pair in pairs for part in pair])


def parse(text: str) -> tuple[Json, int]:
    """Parse the JSON at the beginning of a text. Returns the value and its end. Raises NotJson."""
    try:
        value, end = _STRICT.raw_decode(text)
    except json.JSONDecodeError as error:
        raise NotJson(f"invalid JSON at character {error.pos}") from error
    except RecursionError as error:
        raise NotJson("nested too deeply") from error
    return cast(Json, value), end


def document(text: str) -> Json:
    """The JSON value of a document in an event; null if it is invalid."""
    try:
        value = cast(Json, _LENIENT.decode(text))
    except (ValueError, RecursionError):
        return None
    if text.count("[") + text.count("{") > DEPTH_MAX and _depth(value) > DEPTH_MAX:
        return None
    return None if "\\u" in text and has_surrogate(value) else value


def whole_document(data: bytes) -> Json:
    """Like `document`, for bytes that no node has checked. Raises NotJson if any part of them is invalid."""
    try:
        text = data.decode()
        value = cast(Json, _LENIENT.decode(text))
        is_suspect = "\\u" in text or text.count("[") + text.count("{") > DEPTH_MAX
        parts = _FLAT.decode(text) if is_suspect else None
    except (ValueError, RecursionError) as error:
        raise NotJson("invalid JSON") from error
    if _depth(parts) > DEPTH_MAX or has_surrogate(parts):
        raise NotJson("nested too deeply, or has half of a surrogate pair")
    return value


def _depth(document: Json) -> int:
    maximum, pending = 0, [(document, 1)]
    while pending:
        item, depth = pending.pop()
        if isinstance(item, list | dict):
            maximum = max(maximum, depth)
            children = item.values() if isinstance(item, dict) else item
            pending.extend((child, depth + 1) for child in children)
    return maximum


def has_surrogate(document: Json) -> bool:
    """Whether a string contains half of a surrogate pair, which is not a character."""
    pending = [document]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending.extend(item)
        elif isinstance(item, dict):
            pending.extend(item)
            pending.extend(item.values())
        elif isinstance(item, str) and any("\ud800" <= char <= "\udfff" for char in item):
            return True
    return False


def format_json(item: object) -> str:
    """JSON for messages, shortened to SHOWN_CHARS."""
    text = _text(item)
    return text if len(text) <= SHOWN_CHARS else text[: SHOWN_CHARS - 1] + "…"


def _text(item: object) -> str:
    if isinstance(item, bytes):
        return item.decode()
    if isinstance(item, dict):
        return "{" + ", ".join(f"{_text(name)}: {_text(child)}" for name, child in item.items()) + "}"
    if isinstance(item, list):
        return "[" + ", ".join(map(_text, item)) + "]"
    if item is None or isinstance(item, bool | str):
        return json.dumps(item)
    return str(item)


def difference(expected: object, actual: object, path: str = "") -> str:
    """Describe the first difference between the fields in an export and those in the event's bytes."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for name in [*expected, *actual]:
            item_path = f"{path}.{name}" if path else str(name)
            if name not in actual:
                return f"{_safe(item_path)} is missing, but the bytes contain {format_json(expected[name])}"
            if name not in expected:
                return f"{_safe(item_path)} is {format_json(actual[name])}, but there is no such field"
            if expected[name] != actual[name]:
                return difference(expected[name], actual[name], item_path)
    if isinstance(expected, list) and isinstance(actual, list):
        if len(expected) != len(actual):
            return f"{_safe(path)} has {len(actual)} items, but the bytes contain {len(expected)}"
        for index, (expected_item, actual_item) in enumerate(zip(expected, actual, strict=True)):
            if expected_item != actual_item:
                return difference(expected_item, actual_item, f"{path}[{index}]")
    return f"{_safe(path)} is {format_json(actual)}, but the bytes contain {format_json(expected)}"


def _safe(path: str) -> str:
    """Escape a path if it is long or could control a terminal."""
    return path if path.isprintable() and len(path) <= 200 else format_json(path)


def from_base64(text: str) -> bytes | None:
    """Decode base64; None if the text is not canonical."""
    try:
        data = binascii.a2b_base64(text)
    except ValueError:
        return None
    return data if binascii.b2a_base64(data, newline=False) == text.encode() else None


def from_hash(text: object) -> bytes | None:
    """Decode a hash of 32 bytes in hexadecimal; None if it is invalid."""
    if isinstance(text, str) and len(text) == 64 and _HEX.fullmatch(text):
        return bytes.fromhex(text)
    return None
