"""Makes the results of an agent's steps storable, whatever their classes."""

from __future__ import annotations

import contextlib
import dataclasses
from typing import Any, Final

from pydantic_ai import ToolReturn
from pydantic_core import PydanticSerializationError, to_json, to_jsonable_python

from snakepit._running import has_safe_defaults
from snakepit._tools import _exact
from snakepit._tools._records import is_same
from snakepit._values import _encoding
from snakepit._values._known_secrets import is_secret, nested
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.integrations._parts import ROOM_BYTES
from snakepit.integrations._pydantic_ai import former_results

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
