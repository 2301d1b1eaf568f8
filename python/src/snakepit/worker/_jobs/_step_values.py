"""Converts the arguments of a step to its key, and its results to what is stored."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import inspect
import json
import zlib
from collections.abc import Callable, Iterator
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._tools import _ambiguity, _results
from snakepit._tools._annotations import signature_of
from snakepit._tools._conversion import Reader
from snakepit._tools._durable import mark_final
from snakepit._tools._readers import strict_reader
from snakepit._tools._types import Signature
from snakepit._values import _encoding, _forms, _snapshots, _tool_values
from snakepit._values._misfit import MisfitError, name_of
from snakepit.errors import Invalid

# The types of stored results that are snapshots: of one value, or of the items and the result of a stream.
SNAPSHOT, STREAM, ASYNC_STREAM = (_encoding.URL_PREFIX + it for it in ("snapshot", "stream", "async_stream"))
# Larger snapshots are compressed. The chunks of a model's stream differ in only a few bytes.
_UNCOMPRESSED_BYTES_MAX: Final = 16 << 10
# These fields of a new message differ in each attempt.
_UNSTABLE_FIELDS: Final = {
    "langchain_core.messages": {"id"},
    "pydantic_ai.messages": {"timestamp", "run_id", "conversation_id"},
}


class StepValues:
    """The conversions for one function. Their errors would recur, so they fail the job.

    With `converts`, the return annotation may change a result. Without one, objects become lists and dicts.
    """

    def __init__(self, function: Callable[..., Any], name: str, *, converts: bool) -> None:
        self._function, self._name, self._converts = function, name, converts
        self._parameters = signature_of(function)

    @functools.cached_property
    def _reader(self) -> Reader:
        """Created late, because annotations may name classes that are defined after the function."""
        try:
            parsed = _results.awaited(Signature(self._function).result)
            _ambiguity.refuse(parsed)
            return strict_reader(parsed)
        except MisfitError as error:
            return functools.partial(_refuse, error.reason)

    def digest(self, positional: tuple[Any, ...], named: dict[str, Any], *, is_exact: bool = False) -> bytes:
        """Identifies a call. Arguments may come by position, name or default, and maps in any order.

        With `is_exact`, the ids and timestamps of messages count too, as they did in 0.4.0.
        """
        parts = {}
        bound = self._parameters.bind(*positional, **named)
        bound.apply_defaults()
        for name, value in bound.arguments.items():
            # A default such as a client or a sentinel is left out, like a global.
            is_default = value is self._parameters.parameters[name].default
            with contextlib.suppress(Invalid) if is_default else self.final_errors():
                label = f"argument {name} of the step {self._name}"
                hook = None if is_default else functools.partial(_key_form, is_exact=is_exact)
                parts[name] = json.loads(_encoding.encode_json(value, name=label, hook=hook))
        return hashlib.sha256(json.dumps([self._name, parts], sort_keys=True).encode()).digest()

    def encode(self, value: Any) -> tuple[StepResult, Any]:
        """What to store, and what the caller gets.

        Plain JSON is preferred to a snapshot, because it survives changes of the classes that it came from.
        """
        classes: set[type] = set()
        own_classes: set[type] = set()
        with contextlib.suppress(Invalid):
            with self.final_errors():
                plain = _plain(value)
            converted = self.read(plain)
            snapshot = self._json(converted, classes)
            is_wanted = self._converts and not any(map(_snapshots.is_from_sdk, classes))
            if is_wanted or snapshot == self._json(value, own_classes):
                return plain, converted
            # Workers of 0.4.0 can't read snapshots, so it is enough if the classes and fields survive.
            if self._converts and classes == own_classes and _plain(converted) == plain:
                return plain, converted
        return pack(SNAPSHOT, self.snapshot(value)), value

    def snapshot(self, value: Any) -> bytes:
        """The JSON of a snapshot that can be restored."""
        text = self._json(value, set())
        with self.final_errors():
            _snapshots.restore(_encoding.decode_json(text))
        return text

    def read(self, result: StepResult) -> Any:
        """The value of a stored result."""
        with self.final_errors():
            if result.value.type_url not in (SNAPSHOT, STREAM, ASYNC_STREAM):
                return self._reader(_tool_values.decode(result.value, result.binary_value or None))
            text = zlib.decompress(result.binary_value) if result.binary_value else result.value.value
            return _snapshots.restore(_encoding.decode_json(text))

    def _json(self, value: Any, classes: set[type]) -> bytes:
        with self.final_errors():
            name = f"the result of the step {self._name}"
            return _encoding.encode_json(
                _snapshots.take(value, classes), name=name, hook=_encoding.mark_array
            )

    @contextlib.contextmanager
    def final_errors(self) -> Iterator[None]:
        """Make Invalid fail the job without retries, and explain errors of conversions."""
        try:
            yield
        except (MisfitError, RecursionError) as error:
            misfit = error if isinstance(error, MisfitError) else MisfitError("contains itself")
            message = misfit.as_invalid(f"the result of the step {self._name}").message
            hint = "correct its return type; if that has changed, rename the step"
            raise mark_final(Invalid(message, hint=hint)) from None
        except Invalid as error:
            raise mark_final(error) from None


def pack(kind: str, text: bytes) -> StepResult:
    """The stored form of a snapshot."""
    if len(text) > _UNCOMPRESSED_BYTES_MAX:
        return StepResult(value=WireAny(type_url=kind), binary_value=zlib.compress(text))
    return StepResult(value=WireAny(type_url=kind, value=text))


def _plain(value: Any) -> StepResult:
    encoded, payload = _tool_values.encode(value, hook=_encoding.mark_array)
    return StepResult(value=encoded, binary_value=payload or b"")


def _refuse(reason: str, _value: object) -> None:
    raise MisfitError(reason)


def _key_form(value: Any, *, is_exact: bool) -> Any:
    """What stands for an argument of an SDK in a key; None if it has its usual form."""
    kind = type(value)
    if isinstance(value, type) or (inspect.isfunction(value) and "<" not in value.__qualname__):
        return f"{value.__module__}.{value.__qualname__}"
    if kind.__name__ == "Timeout" and kind.__module__.startswith(("httpx", "openai", "anthropic")):
        return repr(value)
    if not _snapshots.is_from_sdk(kind):
        return None
    if not _forms.has_form(kind):
        # A client, or a sentinel such as `NOT_GIVEN`.
        return [name_of(kind), str(getattr(value, "base_url", ""))]
    # A model keeps all its null fields, as in the keys that earlier releases have stored.
    form = dict(value) if hasattr(kind, "model_dump") else _forms.form(value)
    for package, names in _UNSTABLE_FIELDS.items():
        if not is_exact and kind.__module__.startswith(package) and isinstance(form, dict):
            form |= dict.fromkeys(names & form.keys())
    return json.loads(_encoding.encode_json(form, hook=functools.partial(_key_form, is_exact=is_exact)))
