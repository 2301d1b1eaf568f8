"""The interface of a worker for adapters that were written for Snakepit.

An entry point of this package registers it with the worker, which loads it for such adapters.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.any_pb2 import Any as WireAny

from snakepit._proto.worker_v1_pb2 import Call
from snakepit._values import _argument_types, _chunks, _tool_values
from snakepit.worker._calls._invocation import Invocation
from snakepit.worker._execution._interface import Interface
from snakepit.worker._host._entries import Entry
from snakepit_bridge import _legacy, _pickles, _wire, serialization
from snakepit_bridge._calls import TransportStub
from snakepit_bridge._remote_tools import CORRELATION_ID
from snakepit_bridge.base_adapter import BaseAdapter
from snakepit_bridge.session_context import SessionContext
from snakepit_bridge.zero_copy import ZeroCopyRef

# The maximum number of sessions that are remembered as registered.
_SESSIONS_MAX: Final = 10_000


class BridgeInterface(Interface):
    """Gives tools a `SessionContext`, and converts values as Snakepit does."""

    def __init__(self, source: object) -> None:
        super().__init__(source)
        self._legacy = _legacy.selected_format(source)
        self._registered: dict[str, None] = {}

    def context(self, invocation: Invocation) -> SessionContext:
        """The context of a call. Sends no request."""
        call = invocation.call
        invocation.correlation_id = invocation.correlation_id or call.call_id
        metadata = {CORRELATION_ID: call.call_id, **call.metadata}
        metadata.pop(_argument_types.READS_JSON, None)
        context = SessionContext(
            TransportStub(invocation.transport), call.session_id, request_metadata=metadata
        )
        context.bind(invocation.session)
        return context

    def arguments(self, call: Call, entry: Entry) -> dict[str, Any]:  # noqa: ARG002
        """The arguments of a call. Raises Invalid if one cannot be read."""
        payloads = call.binary_parameters
        arguments: dict[str, Any] = {}
        for name, payload in payloads.items():
            if call.metadata.get(f"binary_format:{name}") == "pickle":
                arguments[name] = _pickles.loads(payload)
            elif name not in call.parameters:
                arguments[name] = payload
        for name, value in call.parameters.items():
            if name not in arguments:
                argument = _wire.decode(value, payloads.get(name) if payloads else None)
                is_ref = ZeroCopyRef.is_ref(argument)
                arguments[name] = ZeroCopyRef.from_dict(argument) if is_ref else argument
        return arguments

    def prepare(self, instance: Any, context: SessionContext) -> Callable[[], Any] | None:
        """Set the context. For the first call of a session in this process, return the registration hook."""
        if hasattr(instance, "set_session_context"):
            instance.set_session_context(context)
        if not context.session_id or context.session_id in self._registered:
            return None
        hook = self._hook(instance, "register_with_session")
        stub: Any = context.stub
        if hook is None:
            hook = self._hook(instance, "register_with_session_async")
            stub = context.stub.asynchronous()
        if hook is None:
            return None

        def register() -> Any:
            result = hook(context.session_id, stub)
            if asyncio.iscoroutine(result):
                return self._remember_after(result, context.session_id)
            self._remember(context.session_id)
            return result

        return register

    def encode(self, value: Any) -> tuple[WireAny, bytes | None]:
        """Encode a result. Raises Invalid if it contains an object that cannot be converted."""
        if self._legacy:
            return _legacy.encode(value, self._legacy), None
        return _tool_values.raw_array(value) or serialization.encode_result(value)

    def encode_chunk(self, yielded: Any) -> tuple[bytes, bool, dict[str, str]]:
        """The bytes, the mark of the last chunk and the metadata of a yielded value."""
        data, is_final = _chunks.parts(yielded)
        if isinstance(data, (bytes, bytearray)):
            return _chunks.encode_chunk(yielded)
        return serialization.encode_chunk_data(data), is_final, {}

    def unexpected_stream(self, message: str) -> Any:
        """The result of a tool that streams, for a call that expects one value."""
        return _legacy.STREAMED if self._legacy else super().unexpected_stream(message)

    def _hook(self, instance: Any, name: str) -> Callable[..., Any] | None:
        hook_function = getattr(type(instance), name, None)
        # The hook of `BaseAdapter` is not needed, because the worker has already sent its tools to the node.
        if hook_function is None or hook_function is getattr(BaseAdapter, name):
            return None
        hook: Callable[..., Any] = getattr(instance, name)
        return hook

    async def _remember_after(self, work: Any, session_id: str) -> Any:
        result = await work
        self._remember(session_id)
        return result

    def _remember(self, session_id: str) -> None:
        if len(self._registered) >= _SESSIONS_MAX:
            self._registered.clear()
        self._registered[session_id] = None
