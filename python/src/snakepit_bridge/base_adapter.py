"""The base class of adapters, and the decorator that marks its methods as tools."""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._tools._annotations import signature_of
from snakepit._tools._tool import tool as snakepit_tool
from snakepit._values import _encoding
from snakepit.errors import Invalid
from snakepit_bridge import _calls, _errors

if TYPE_CHECKING:
    from snakepit_bridge.session_context import SessionContext

logger: Final = logging.getLogger("snakepit_bridge.base_adapter")
F = TypeVar("F", bound=Callable[..., Any])
_NO_PARAMETERS: Final = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
# Part of a node's error text for a tool that another worker has registered for the session.
_DUPLICATE: Final = "duplicate_tool"
EXECUTE_TOOL: Final = "execute_tool"


@dataclass
class ToolMetadata:
    """The arguments of `tool`, stored in the function's attribute `_tool_metadata`."""

    description: str = ""
    supports_streaming: bool = False
    parameters: list[Any] = field(default_factory=list)
    required_variables: list[str] = field(default_factory=list)
    thread_sensitive: bool = False
    idempotent: bool = False


@overload
def tool(description: F, /) -> F: ...
@overload
def tool(
    description: str = "",
    supports_streaming: bool = False,
    required_variables: Sequence[str] | None = None,
    *,
    thread_sensitive: bool = False,
    idempotent: bool = False,
) -> Callable[[F], F]: ...


def tool(
    description: Any = "",
    supports_streaming: bool = False,
    required_variables: Sequence[str] | None = None,
    *,
    thread_sensitive: bool = False,
    idempotent: bool = False,
) -> Any:
    """Mark a method as a tool. The default description is the first line of its docstring."""

    def mark(function: F) -> F:
        tool_function: F = snakepit_tool(
            text,
            # A generator always streams.
            supports_streaming=supports_streaming or None,
            required_variables=tuple(required_variables or ()),
            thread_sensitive=thread_sensitive,
            idempotent=idempotent,
        )(function)
        metadata = ToolMetadata(
            description=text or (inspect.getdoc(function) or "").partition("\n")[0],
            supports_streaming=supports_streaming
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function),
            required_variables=list(required_variables or ()),
            thread_sensitive=thread_sensitive,
            idempotent=idempotent,
        )
        tool_function._tool_metadata = metadata  # type: ignore[attr-defined]
        return tool_function

    if callable(description):
        # The decorator was used without parentheses.
        text = ""
        return mark(description)
    text = str(description)
    return mark


class BaseAdapter:
    """A base class for adapters. A plain class works too. Each request gets its own instance."""

    _session_context: SessionContext | None = None
    session_context: SessionContext | None = None

    def set_session_context(self, session_context: SessionContext) -> None:
        """Set the session of the request. Called before all other methods."""
        self._session_context = session_context
        self.session_context = session_context

    @property
    def session_id(self) -> str | None:
        """The session of the request, if there is one."""
        return self._session_context.session_id if self._session_context is not None else None

    def get_tools(self) -> list[pb.ToolRegistration]:
        """All methods that are tools, and `execute_tool` if it exists."""
        registrations = [
            self._create_tool_registration(name, function, metadata)
            for name, function, metadata in self._tools()
        ]
        dispatcher = getattr(self, EXECUTE_TOOL, None)
        if callable(dispatcher) and getattr(dispatcher, "_tool_metadata", None) is None:
            metadata = ToolMetadata(description="Accepts any tool name.", supports_streaming=True)
            registrations.append(self._create_tool_registration(EXECUTE_TOOL, dispatcher, metadata))
        return registrations

    def call_tool(self, tool_name: str, /, **arguments: Any) -> Any:
        """Call a tool of this adapter. Raises AttributeError if it does not exist."""
        for name, function, _ in self._tools():
            if name == tool_name:
                return function(**arguments)
        raise AttributeError(f"tool not found: {tool_name}")

    def register_with_session(self, session_id: str, stub: Any) -> list[str]:
        """Register the tools for a session, unless they are registered already. Returns their names."""
        tools = self.get_tools()
        request = pb.RegisterToolsRequest(session_id=session_id, tools=tools, worker_id=self._worker_id())
        response = _calls.send(stub, "RegisterTools", request)
        return self._tool_names(tools, response)

    async def register_with_session_async(self, session_id: str, stub: Any) -> list[str]:
        """The same with a stub of `grpc.aio`, or with any other stub on a thread."""
        tools = self.get_tools()
        request = pb.RegisterToolsRequest(session_id=session_id, tools=tools, worker_id=self._worker_id())
        import grpc

        if isinstance(stub.RegisterTools, grpc.aio.UnaryUnaryMultiCallable):
            try:
                response = await stub.RegisterTools(request, timeout=_calls.STATE_TIMEOUT_S)
            except grpc.RpcError as error:
                raise _errors.from_rpc_error(error) from error
        else:
            response = await asyncio.to_thread(_calls.send, stub, "RegisterTools", request)
            if inspect.isawaitable(response):
                response = await response
        return self._tool_names(tools, response)

    def _tool_names(self, tools: Sequence[pb.ToolRegistration], response: Any) -> list[str]:
        if not response.success and _DUPLICATE not in response.error_message:
            raise _errors.from_refusal(response.error_message)
        return list(response.tool_ids) or [registration.name for registration in tools]

    def _worker_id(self) -> str:
        return os.environ.get("SNAKEPIT_WORKER_ID", "") or f"python-{id(self)}"

    def _tools(self) -> Iterator[tuple[str, Callable[..., Any], ToolMetadata]]:
        for attribute in dir(type(self)):
            if isinstance(inspect.getattr_static(type(self), attribute, None), property):
                continue
            function = getattr(self, attribute, None)
            metadata = getattr(function, "_tool_metadata", None)
            if callable(function) and metadata is not None:
                yield attribute, function, metadata

    def _create_tool_registration(
        self, name: str, function: Callable[..., Any], metadata: ToolMetadata
    ) -> pb.ToolRegistration:
        parameters = [
            self._create_parameter_spec(parameter_name, parameter)
            for parameter_name, parameter in signature_of(function).parameters.items()
            if parameter_name not in ("self", "cls") and parameter.kind not in _NO_PARAMETERS
        ]
        flags: Mapping[str, bool] = {
            "thread_sensitive": getattr(metadata, "thread_sensitive", False),
            "idempotent": getattr(metadata, "idempotent", False),
            "supports_streaming": metadata.supports_streaming,
        }
        return pb.ToolRegistration(
            name=name,
            description=metadata.description,
            parameters=parameters,
            metadata={flag: "true" for flag, is_set in flags.items() if is_set},
            supports_streaming=metadata.supports_streaming,
        )

    def _create_parameter_spec(self, name: str, parameter: inspect.Parameter) -> pb.ParameterSpec:
        required = parameter.default is inspect.Parameter.empty
        spec = pb.ParameterSpec(name=name, type=_annotation(parameter.annotation), required=required)
        if not required:
            try:
                value, payload = _encoding.encode(parameter.default)
                if payload is None:
                    spec.default_value.CopyFrom(value)
                    spec.validation_json = json.dumps({"default": parameter.default}, default=str)
            except Invalid:
                pass  # The default cannot be sent, but the parameter remains optional.
        return spec


def _annotation(annotation: Any) -> str:
    """The name of an annotation in lower case, or `any`."""
    if annotation is inspect.Parameter.empty:
        return "any"
    if isinstance(annotation, str):
        return annotation.lower()
    return getattr(annotation, "__name__", "any").lower()
