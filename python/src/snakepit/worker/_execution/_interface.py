"""What a worker passes to the tools of an adapter, and how it sends their results.

`Interface` is that of the package `snakepit`. Adapters that were written for a different package expect a
context object in place of a `Session`. A package that supports them has a subclass of `Interface`, as entry
point of the group `snakepit.interface`. It is loaded only for such adapters.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Mapping
from importlib.metadata import entry_points
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.worker_v1_pb2 import Call
from snakepit._tools import _arrays, _completion, _descriptions
from snakepit._tools._conversion import Reader
from snakepit._tools._pydantic_fields import FieldReader
from snakepit._tools._results import Results
from snakepit._tools._types import Type
from snakepit._values import (
    _argument_types,
    _chunks,
    _detail_texts,
    _encoding,
    _models,
    _table_types,
    _tool_values,
)
from snakepit._values._forms import MisfitError
from snakepit.errors import Invalid
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._host import Host
from snakepit.worker._host._entries import Entry, has_earlier_arguments
from snakepit.worker._jobs._items import mirrors_direct_stream

GROUP: Final = "snakepit.interface"


def interface_of(host: Host) -> Interface:
    """The interface for a loaded adapter. Raises Invalid if it needs a package that is not installed."""
    if not host.expects_context:
        return Interface(host.source)
    for entry_point in entry_points(group=GROUP):
        interface: Interface = entry_point.load()(host.source)
        return interface
    raise Invalid(
        f"{host.name} expects a context object, and no installed package provides one",
        hint="uninstall snakepit-cluster, and install it again from its repository or its wheel",
    )


class Interface:
    """One instance serves a worker, from any number of threads."""

    def __init__(self, source: object) -> None:
        """`source` is the adapter's class or module."""

    def context(self, invocation: Invocation) -> Any:
        """The context object of a call, if its adapter expects one. Sends no request."""

    def prepare(self, instance: Any, context: Any) -> Callable[[], Any] | None:
        """Prepare an instance for a call. Returns a hook to call before it, whose result may be awaitable."""

    def arguments(self, call: Call, entry: Entry) -> dict[str, Any]:
        """The arguments of a call, converted to their annotated types.

        Raises Invalid if an argument cannot be decoded or does not match its annotation.
        """
        arguments = _decode(call, entry)
        readers = entry.readers_for(call, arguments)
        if not readers or entry.arguments is None:
            return arguments
        keys = [key for key in call.metadata if key.startswith(_argument_types.DTYPES_PREFIX)]
        for name in arguments.keys() & readers.keys() if keys else ():
            arguments[name] = _with_described(call, name, entry.arguments.type_of(name), arguments[name])
        typed = _argument_types.attach(arguments, call.metadata, readers)
        arguments = convert(arguments, readers)
        _argument_types.detach(arguments, typed)
        if _detail_texts.ARGUMENTS_KEY in call.metadata and not has_earlier_arguments(call):
            for name, details in _detail_texts.from_text(call.metadata[_detail_texts.ARGUMENTS_KEY]).items():
                if name in arguments:
                    parsed = entry.arguments.type_of(name)
                    arguments[name] = _completed(call, name, parsed, arguments[name], details)
        return arguments

    def encoder(
        self, invocation: Invocation, *, item: bool = False
    ) -> Callable[[Any], tuple[WireAny, bytes | None]]:
        """The function that encodes the result of a call, or an item of a job. It raises Invalid."""
        results, call = invocation.entry.results, invocation.call
        if results is None:
            return self.encode

        is_mirror = mirrors_direct_stream(invocation)
        is_stream = call.stream or is_mirror

        def encode(value: Any) -> tuple[WireAny, bytes | None]:
            if is_stream and results.hides_returned and not item:
                value = None
            original = value
            # A stream need not return anything.
            if value is not None or item or not (is_stream or results.is_stream):
                value = results.apply(value, item=item)
            has_markers = results.typed and call.nested_arrays and not is_mirror
            objects: list[object] = []
            # A direct stream has lists without typed results, and otherwise arrays at any depth.
            is_list = is_mirror and item and not results.typed and _tool_values.raw_array(value) is not None
            encoded = _tool_values.encode_result(
                _encoding.simplified(value) if is_list else value,
                arrays=has_markers,
                hook=objects.append if is_mirror and results.typed else None,
            )
            invocation.table_types = ""
            if (results.has_dtypes or objects) and encoded[1] is None:
                decode = functools.partial(_tool_values.decode, *encoded)
                arrays = None if has_markers else _descriptions.has_any(objects)
                invocation.table_types = _describe(call, results, value, decode, arrays=arrays)
            if results.has_details and (
                call.HasField("job") or _argument_types.READS_JSON not in call.metadata
            ):
                invocation.details = results.details(original, item=item)
            return encoded

        chosen = self.encode if results.is_idle and not is_mirror else encode
        return functools.partial(_models.with_text, chosen) if _wants_text(call, results) else chosen

    def chunk(self, invocation: Invocation, yielded: Any) -> tuple[bytes, bool, dict[str, str]]:
        """Like `encode_chunk`, for a value that this call has yielded."""
        results, call = invocation.entry.results, invocation.call
        if results is None:
            return self.encode_chunk(yielded)

        def encode(value: Any) -> tuple[bytes, bool, dict[str, str]]:
            data, is_final = _chunks.parts(value)
            chunk = _chunks.StreamChunk(results.apply(data, item=True), is_final)
            encoded, is_final, metadata = _chunks.encode_chunk(
                chunk, arrays=results.typed and call.nested_arrays
            )
            # Only the Python client asks for nested arrays. Others would show the metadata of a chunk.
            if results.has_dtypes and call.nested_arrays:
                decode = functools.partial(_encoding.decode_json, encoded)
                if types := _describe(
                    call, results, chunk.data, decode, arrays=None if results.typed else False
                ):
                    metadata[_table_types.KEY] = types
            if results.has_details and call.nested_arrays and (details := results.details(data, item=True)):
                metadata[_detail_texts.RESULT_KEY] = details
            return encoded, is_final, metadata

        chosen = self.encode_chunk if results.is_idle else encode
        return _models.with_text(chosen, yielded) if _wants_text(call, results) else chosen(yielded)

    def encode(self, value: Any) -> tuple[WireAny, bytes | None]:
        """Encode a result. Raises Invalid if it contains an object that cannot be converted."""
        return _tool_values.encode_result(value)

    def encode_chunk(self, yielded: Any) -> tuple[bytes, bool, dict[str, str]]:
        """The bytes, the mark of the last chunk and the metadata of a yielded value."""
        return _chunks.encode_chunk(yielded)

    def unexpected_stream(self, message: str) -> Any:
        """The result of a tool that streams, for a call that expects one value. Usually raises Invalid."""
        raise Invalid(message)


def convert(arguments: dict[str, Any], readers: Mapping[str, Reader]) -> dict[str, Any]:
    """Convert the arguments that have a reader, and add defaults that Python does not know.

    Raises Invalid if a value does not match.
    """
    for name, reader in readers.items():
        if name in arguments:
            read: Callable[[], Any] = functools.partial(reader, arguments[name])
        elif isinstance(reader, FieldReader):
            read = reader.default
        else:
            continue
        try:
            arguments[name] = read()
        except MisfitError as error:
            # A ValueError or TypeError is a refusal, and its message is enough. Any other exception is a bug
            # in the type.
            cause = error.__cause__
            is_refusal = isinstance(cause, (ValueError, TypeError))
            raise error.as_invalid(f"argument {name}") from None if is_refusal else cause
    return arguments


def _completed(call: Call, name: str, parsed: Type, value: Any, details: dict[str, Any]) -> Any:
    """A converted argument with its time zones, and its unset and hidden fields."""
    # Validators can change their input, so the JSON is decoded again.
    sent = (
        _encoding.decode(call.parameters[name]) if _completion.may_change(parsed) else _completion.UNCHANGED
    )
    try:
        return _completion.complete_argument(value, details, sent)
    except MisfitError as error:
        raise error.as_invalid(f"argument {name}") from None


def _with_described(call: Call, name: str, parsed: Type, value: Any) -> Any:
    """An argument with the tables and arrays that a Python client has described. Raises Invalid."""
    if (text := call.metadata.get(_descriptions.ARGUMENT_PREFIX + name)) and not has_earlier_arguments(call):
        try:
            value = _descriptions.create(parsed, value, text)
        except MisfitError as error:
            raise error.as_invalid(f"argument {name}") from None
    # Clients of 0.10.0 send only these dtypes, and jobs that began before 0.11.0 depend on them.
    dtypes = call.metadata.get(_argument_types.DTYPES_PREFIX + name)
    return _arrays.with_dtypes(parsed, value, json.loads(dtypes)) if dtypes else value


def _describe(
    call: Call, results: Results, value: Any, decode: Callable[[], Any], *, arrays: bool | None
) -> str:
    """The description of the tables and arrays in a result or item; empty if it has none."""
    # A job's result can also be read by another client than the one that submitted it.
    if _argument_types.READS_JSON in call.metadata and not call.HasField("job"):
        return ""
    return _descriptions.of_result(value, decode, [results.item, results.result], arrays=arrays)


def _wants_text(call: Call, results: Results) -> bool:
    """Whether fields such as `Base64Bytes` are sent as text, which HTTP and MCP don't encode again."""
    return results.typed or _argument_types.READS_JSON in call.metadata


def _decode(call: Call, entry: Entry) -> dict[str, Any]:
    if not call.binary_parameters:
        parameters, decode = call.parameters, _encoding.decode
        return {name: decode(parameters[name]) for name in parameters}
    arguments: dict[str, Any] = {}
    for name, payload in call.binary_parameters.items():
        if call.metadata.get(f"binary_format:{name}") == "pickle":
            raise Invalid(
                f"the argument {name} is a pickle, which is refused, because reading it could run code"
            )
        arguments[name] = payload
    for name, value in call.parameters.items():
        # Reading the payload from the message again would copy it.
        arguments[name] = _tool_values.decode(
            value, arguments.get(name), as_lists=name in entry.list_arguments
        )
    return arguments
