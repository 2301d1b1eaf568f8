"""The step results of jobs that began before state machine version 18: plain JSON, or else a snapshot.

The annotation converts the JSON, which can change a value. These jobs must go on getting exactly that,
because their stored steps are found by arguments that were computed from such values.
"""

from __future__ import annotations

import contextlib
import zlib
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._tools import _table_readers
from snakepit._values import _encoding, _snapshots, _tool_values
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.worker._jobs._return_type import ReturnType

URLS: Final = tuple(_encoding.URL_PREFIX + it for it in ("snapshot", "stream", "async_stream"))
_UNCOMPRESSED_BYTES_MAX: Final = 16 << 10


def encode(returns: ReturnType, value: Any, *, converts: bool) -> tuple[StepResult, Any]:
    """What to store, and what the caller gets."""
    try:
        plain = _plain(value)
        converted = read(returns, plain)
    except Invalid:
        if converts and returns.is_readable:
            returns.check_misfit(value)
    else:
        with contextlib.suppress(Invalid):
            if _may_replace(returns, value, converted, plain, converts=converts):
                return plain, converted
    return pack("snapshot", snapshot(returns, value)), value


def _may_replace(
    returns: ReturnType, value: Any, converted: Any, plain: StepResult, *, converts: bool
) -> bool:
    """Whether the caller may get `converted`, which was read from `plain`, in place of `value`."""
    if not converts:
        return _json(returns, converted) == _json(returns, value)
    classes: set[type] = set()
    own_classes: set[type] = set()
    with returns.final_errors:
        _snapshots.take(converted, classes)
        if not any(map(_snapshots.is_from_sdk, classes)):
            return True
        _snapshots.take(value, own_classes)
    # Validation can alter an SDK's objects, so they are recreated only as part of a real conversion.
    has_sdk_objects = any(map(_snapshots.is_from_sdk, own_classes))
    if not has_sdk_objects or not all(map(_snapshots.is_from_sdk, classes - own_classes)):
        return True
    return classes == own_classes and _plain(converted) == plain


def snapshot(returns: ReturnType, value: Any) -> bytes:
    """The JSON of a snapshot that can be restored."""
    text = _json(returns, value)
    with returns.final_errors:
        _snapshots.restore(_encoding.decode_json(text))
    return text


def pack(kind: str, text: bytes) -> StepResult:
    """The stored form of a snapshot."""
    url = _encoding.URL_PREFIX + kind
    if len(text) > _UNCOMPRESSED_BYTES_MAX:
        return StepResult(value=WireAny(type_url=url), binary_value=zlib.compress(text))
    return StepResult(value=WireAny(type_url=url, value=text))


def read(returns: ReturnType, result: StepResult) -> Any:
    """The value of a stored result."""
    with returns.final_errors:
        if result.value.type_url in URLS:
            text = zlib.decompress(result.binary_value) if result.binary_value else result.value.value
            return _snapshots.restore(_encoding.decode_json(text))
        if isinstance(reader := returns.reader, MisfitError):
            raise MisfitError(reader.reason)
        with _table_readers.as_before():
            return reader(_tool_values.decode(result.value, result.binary_value or None))


def _json(returns: ReturnType, value: Any) -> bytes:
    with returns.final_errors:
        taken = _snapshots.take(value, set())
        return _encoding.encode_json(taken, name=returns.subject, hook=_encoding.mark_array)


def _plain(value: Any) -> StepResult:
    encoded, payload = _tool_values.encode(value, hook=_encoding.mark_array)
    return StepResult(value=encoded, binary_value=payload or b"")
