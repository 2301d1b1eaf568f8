"""Stores the results of a step, so that its caller gets equal objects in the first run and in every replay.

Plain JSON, bytes and a single array are stored as any other value. Other results have a type URL of their
own, their JSON as the value, and the compressed description of `_exact` as the binary data. Large JSON is
compressed too, and then comes first in the binary data.
"""

from __future__ import annotations

import contextlib
import functools
import json
import zlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.session_v1_pb2 import StepResult
from snakepit._running import has_safe_defaults
from snakepit._tools import _conforming
from snakepit._tools._durable import mark_final
from snakepit._values import _arrays, _encoding, _tool_values
from snakepit._values._copying import SCALARS
from snakepit._values._misfit import MisfitError
from snakepit.errors import Invalid
from snakepit.worker._jobs import _former_results
from snakepit.worker._jobs._return_type import ReturnType

# Nodes of every release show the compressed JSON of types with these endings.
STREAM, ASYNC_STREAM = "stream", "async_stream"
_VALUE: Final = "snapshot"
_URL_PREFIX: Final = f"{_encoding.URL_PREFIX}typed."
_UNCOMPRESSED_BYTES_MAX: Final = 16 << 10
# A description has up to three levels for each level of its value.
_DESCRIPTION_DEPTH_MAX: Final = 4 * _encoding.DEPTH_MAX
_scan: Final = json.JSONDecoder().raw_decode


class Part(NamedTuple):
    """The JSON of a result or of a stream's item, and its description."""

    text: bytes
    description: Any = None


class StepResults:
    """The results of one function. Errors would recur, so they fail the job.

    With `converts`, a result that doesn't have its annotated type is converted to that type.
    """

    def __init__(self, function: Callable[..., Any], name: str, *, converts: bool) -> None:
        self._returns, self._converts = ReturnType(function, name), converts
        self.final_errors = self._returns.final_errors
        # The latest description, plain and compressed. Most results repeat it, and zlib releases the GIL.
        self._latest = b"", b""

    @functools.cached_property
    def _scalar_urls(self) -> dict[type, str]:
        """The scalar types that need no check or conversion in any job. They are the most common results."""
        hint = self._returns.parsed.hint
        return {kind: url for kind, url in _encoding.SCALAR_URLS.items() if hint in (kind, Any)}

    def encode(self, value: Any) -> tuple[StepResult, Any]:
        """What to store, and what the caller gets."""
        if (url := self._scalar_urls.get(type(value))) and (text := _encoding.scalar_json(value)):
            return StepResult(value=WireAny(type_url=url, value=text.encode())), value
        if not has_safe_defaults():
            return _former_results.encode(self._returns, value, converts=self._converts)
        with self.final_errors:
            value, fits = self._conform(value)
            if fits and (_encoding.is_json(value) or type(value) is bytes or _arrays.is_raw(value)):
                encoded, payload = _tool_values.encode(value)
                stored = StepResult(value=encoded, binary_value=payload or b"")
                # The function may go on changing its own list, map or array.
                return stored, value if type(value) in SCALARS else _decode(stored)
            part, delivered = self._take(value)
            if fits and self._returns.is_readable:
                # As in `read`, the annotation can create a class that the description can't.
                try:
                    delivered = _conforming.conform(self._returns.parsed, delivered)
                except (MisfitError, Invalid):
                    fits = False
            return self._pack(_VALUE, part, fits=fits), delivered

    def encode_item(self, item: Any) -> tuple[Part, Any]:
        """The same for an item of a stream. No annotation converts it."""
        if not has_safe_defaults():
            return Part(_former_results.snapshot(self._returns, item)), item
        with self.final_errors:
            return self._take(item)

    def encode_stream(self, kind: str, items: list[Part], returned: Part) -> StepResult:
        """What to store for a finished stream. `read` returns a pair of its items and its return value."""
        text = b"[[%s],%s]" % (b",".join(item.text for item in items), returned.text)
        if not has_safe_defaults():
            return _former_results.pack(kind, text)
        described = {str(n): item.description for n, item in enumerate(items) if item.description}
        description = {"parts": {"0": {"parts": described}, "1": returned.description}}
        return self._pack(kind, Part(text, description), fits=False)

    def read(self, result: StepResult) -> Any:
        """The value of a stored result."""
        url = result.value.type_url
        if url in self._scalar_urls.values():
            try:
                value, end = _scan(scalar := result.value.value.decode())
                if end == len(scalar) and self._scalar_urls.get(type(value)) == url:
                    return value
            except ValueError:
                # The general way explains it.
                pass
        if not url.startswith(_URL_PREFIX) and (not has_safe_defaults() or url in _former_results.URLS):
            return _former_results.read(self._returns, result)
        with self.final_errors:
            if url.startswith(_URL_PREFIX):
                # Workers whose steps return only JSON start sooner.
                from snakepit._tools import _exact

                text, (description, has_fitted) = _unpack(result)
                value = _exact.restore(_encoding.decode_json(text), description, self._returns.parsed)
            else:
                value, has_fitted = _decode(result), True
            # The annotation may have changed since.
            is_checked = has_fitted and self._returns.is_readable
            return _conforming.conform(self._returns.parsed, value) if is_checked else value

    def _pack(self, kind: str, part: Part, *, fits: bool) -> StepResult:
        described = _encoding.encode_json(
            [part.description, fits], hook=_encoding.mark_array, depth=_DESCRIPTION_DEPTH_MAX
        )
        latest, binary = self._latest
        if described != latest:
            binary = zlib.compress(described)
            if len(described) <= _UNCOMPRESSED_BYTES_MAX:
                self._latest = described, binary
        url = _URL_PREFIX + kind
        if len(part.text) > _UNCOMPRESSED_BYTES_MAX:
            return StepResult(value=WireAny(type_url=url), binary_value=zlib.compress(part.text) + binary)
        return StepResult(value=WireAny(type_url=url, value=part.text), binary_value=binary)

    def _conform(self, value: Any) -> tuple[Any, bool]:
        """The value to store, and whether it has the annotated type."""
        returns = self._returns
        if _conforming.fits(returns.parsed, value):
            if self._converts and returns.may_have_constraints:
                returns.check_constraints(value)
            return value, True
        if self._converts and returns.is_readable:
            with contextlib.suppress(MisfitError, Invalid):
                conformed = _conforming.conform(returns.parsed, value)
                return conformed, _conforming.fits(returns.parsed, conformed)
            returns.check_misfit(value)
        return value, False

    def _take(self, value: Any) -> tuple[Part, Any]:
        """The step has had its effect, so a value that can't be restored is stored as its plain JSON."""
        from snakepit._tools import _exact

        encode = functools.partial(
            _encoding.encode_json, name=self._returns.subject, hook=_encoding.mark_array
        )
        try:
            form, description = _exact.take(value, self._returns.parsed)
            text = encode(form)
            restored = _exact.restore(_encoding.decode_json(text), description, self._returns.parsed)
            return Part(text, description), restored
        except MisfitError as error:
            try:
                text = encode(value)
            except Invalid:
                raise mark_final(error.as_invalid(self._returns.subject)) from None
            return Part(text), _encoding.decode_json(text)


def stream_kind(result: StepResult) -> str:
    """`STREAM`, `ASYNC_STREAM`, or another text if a result is one value."""
    return str(result.value.type_url.rpartition(".")[2])


def _decode(result: StepResult) -> Any:
    value = _tool_values.decode(result.value, result.binary_value or None)
    # A decoded array is read-only.
    return value.copy() if result.value.type_url.endswith(".binary") else value


def _unpack(result: StepResult) -> tuple[bytes, Any]:
    text, binary = result.value.value, result.binary_value
    if not text:
        first = zlib.decompressobj()
        text, binary = first.decompress(binary), first.unused_data
    return text, _encoding.decode_json(zlib.decompress(binary))
