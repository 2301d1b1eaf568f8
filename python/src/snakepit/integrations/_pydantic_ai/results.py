"""Makes the results of an agent's steps storable, whatever their classes and sizes."""

from __future__ import annotations

import contextlib
import dataclasses
from typing import Any, Final

from pydantic_ai import ToolReturn
from pydantic_core import PydanticSerializationError, to_json, to_jsonable_python

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import has_safe_defaults
from snakepit._tools import _exact
from snakepit._tools._records import is_same
from snakepit._values import _encoding
from snakepit._values._known_secrets import is_secret, nested
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.integrations import _large_values
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai import former_results
from snakepit.worker._jobs._step_results import StepResults
from snakepit.worker._jobs._steps import step

UNSTORABLE: Final = object()
STORING_ERRORS: Final = (MisfitError, Invalid, RecursionError, TypeError, ValueError)


def exact_copy(value: Any) -> Any:
    """A copy that a step can store and restore with its classes, or else `UNSTORABLE`, as for a secret."""
    with contextlib.suppress(*STORING_ERRORS):
        copy, text = _copy(value, is_strict=True) if has_safe_defaults() else former_results.exact_copy(value)
        if len(text) <= ROOM_BYTES and not any(map(is_secret, nested(value))):
            return copy
    return UNSTORABLE


def for_model(result: Any) -> Any:
    """A tool's result. A part becomes the JSON that the model gets if its stored copy would show otherwise.

    For example, a computed field may need an excluded one, and a local class loses its aliases.
    """
    if not has_safe_defaults():
        return former_results.for_model(result)
    if _encoding.is_json(result) or _keeps_its_json(result):
        return result
    if isinstance(result, ToolReturn):
        return dataclasses.replace(
            result, return_value=for_model(result.return_value), metadata=for_model(result.metadata)
        )
    if type(result) in (list, tuple):
        # Its other items may be files.
        return type(result)(map(for_model, result))
    try:
        return to_jsonable_python(result, bytes_mode="base64")
    except PydanticSerializationError:
        # A hook may still convert it.
        return result


def _keeps_its_json(result: Any) -> bool:
    with contextlib.suppress(*STORING_ERRORS):
        copy, _ = _copy(result, is_strict=False)
        return is_same(copy, result) or _shown(copy) == _shown(result)
    return False


def _shown(result: Any) -> bytes:
    return to_json(result, bytes_mode="base64")


def _copy(value: Any, *, is_strict: bool) -> tuple[Any, bytes]:
    """What a step's caller would get for a value, and its JSON."""
    form, description = _exact.take(value, is_strict=is_strict)
    text = _encoding.encode_json(form, hook=_encoding.mark_array)
    return _exact.restore(_encoding.decode_json(text), description), text


async def fit(result: list[Any], name: str) -> list[Any] | dict[str, Any]:
    """Store a large result in steps of its own, and return a reference. Not every job has a session."""
    is_typed = has_safe_defaults()
    try:
        data = (
            _results(name).encode(result)[0].SerializeToString()
            if is_typed
            else former_results.encode(result)
        )
    except (Invalid, RecursionError):
        # The step reports this with its name.
        return result
    if len(data) <= ROOM_BYTES:
        return result
    digest, parts = _large_values.split(data, f"the result of the step {name}")
    for number, part in enumerate(parts):
        await _part(digest, number, part)
    # Only the parts of a snapshot don't name their step.
    return {"digest": digest, "parts": len(parts)} | ({"step": name} if is_typed else {})


async def resolve(stored: list[Any] | dict[str, Any]) -> Any:
    """Undo `fit`."""
    if isinstance(stored, list):
        return stored
    data = b"".join([await _part(stored["digest"], number) for number in range(stored["parts"])])
    if "step" in stored:
        return _results(stored["step"]).read(StepResult.FromString(data))
    return former_results.decode(data)


def _results(name: str) -> StepResults:
    return StepResults(lambda: None, name, converts=False)


async def _part(digest: str, number: int, data: bytes = b"") -> bytes:
    """Store a part, or read the one that is stored."""

    async def part(_digest: str, _number: int) -> bytes:
        return data

    return await step(part, name="part", each_call=False)(digest, number)
