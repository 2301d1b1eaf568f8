"""The snapshots in the agent steps of jobs that began before state machine version 18."""

from __future__ import annotations

from typing import Any

from pydantic_core import to_jsonable_python

from snakepit._values import _encoding, _snapshots
from snakepit._values._misfit import MisfitError


def exact_copy(value: Any, forms: _snapshots.Forms = _snapshots.standard_form) -> tuple[Any, bytes]:
    """A restored copy, and the JSON of its snapshot. Raises an error if the copy would differ."""
    snapshot = _snapshots.take(value, set(), forms)
    if not _is_plain(snapshot):
        raise MisfitError("has a class that can't be restored")
    return _snapshots.restore(snapshot, forms), _encoding.encode_json(snapshot)


def for_model(result: Any) -> Any:
    """A tool's result, or the JSON that the model gets for it if its class can't be restored."""
    try:
        _snapshots.restore(_snapshots.take(result, set()))
    except MisfitError:
        return to_jsonable_python(result)
    return result


def encode(value: Any) -> bytes:
    """The JSON of a snapshot."""
    return _encoding.encode_json(_snapshots.take(value, set()), hook=_encoding.mark_array)


def decode(data: bytes, forms: _snapshots.Forms = _snapshots.standard_form) -> Any:
    """The value of a snapshot's JSON."""
    return _snapshots.restore(_encoding.decode_json(data), forms)


def _is_plain(snapshot: Any) -> bool:
    if type(snapshot) in (list, dict):
        return all(map(_is_plain, snapshot.values() if isinstance(snapshot, dict) else snapshot))
    return snapshot is None or type(snapshot) in (bool, int, float, str, bytes)
