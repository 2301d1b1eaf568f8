"""Calls tools outside of this worker. Snakepit calls them "Elixir tools"."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._values import _argument_types
from snakepit.errors import Exhausted
from snakepit_bridge import _calls, _errors, _wire

# Metadata that applies only to the caller's own call, and not to the calls that its tool makes.
_ARGUMENT_NOTES = ("binary_format:", _argument_types.PREFIX, _argument_types.DTYPES_PREFIX)
_CALL_ONLY: Final = frozenset(("timeout_ms", "thread_sensitive", "idempotent"))
CORRELATION_ID: Final = "correlation_id"


class RemoteTool(dict[str, Any]):
    """The description of a tool as a dict (0.13) that can also be called (0.4)."""

    def __init__(self, caller: RemoteTools, spec: pb.ToolSpec) -> None:
        super().__init__(
            name=spec.name,
            description=spec.description,
            parameters=[_parameter(parameter) for parameter in spec.parameters],
            metadata=dict(spec.metadata),
            supports_streaming=spec.supports_streaming,
            required_variables=list(spec.required_variables),
        )
        self._caller = caller

    @property
    def name(self) -> str:
        """The tool's name."""
        return str(self["name"])

    def __call__(self, **arguments: Any) -> Any:
        """Call the tool and wait. Raises RuntimeError if it fails."""
        return self._caller.call_elixir(self.name, arguments)


class RemoteTools(Mapping[str, RemoteTool]):
    """The tools that a session's tools can call. The list is requested at first use."""

    def __init__(self, stub: Any, session_id: str, request_metadata: Mapping[str, str]) -> None:
        self._stub = stub
        self._session_id = session_id
        self._metadata = {
            key: value
            for key, value in request_metadata.items()
            if key not in _CALL_ONLY and not key.startswith(_ARGUMENT_NOTES)
        }
        self._cached: dict[str, RemoteTool] | None = None

    def call_elixir(self, name: str, arguments: Mapping[str, Any]) -> Any:
        """Run a tool outside of this worker. Raises RemoteToolError, a RuntimeError, if it fails."""
        request = pb.ExecuteElixirToolRequest(
            session_id=self._session_id, tool_name=name, metadata=self._metadata
        )
        for key, value in arguments.items():
            request.parameters[key].CopyFrom(_wire.encode_inline(value))
        return self._run("ExecuteElixirTool", request)

    def call(self, name: str, arguments: Mapping[str, Any]) -> Any:
        """Run any tool of the cluster. Raises RemoteToolError, a RuntimeError, if it fails."""
        request = pb.ExecuteToolRequest(session_id=self._session_id, tool_name=name, metadata=self._metadata)
        for key, value in arguments.items():
            encoded, payload = _wire.encode(value)
            request.parameters[key].CopyFrom(encoded)
            if payload is not None:
                request.binary_parameters[key] = payload
        return self._run("ExecuteTool", request)

    def _run(self, method: str, request: Any) -> Any:
        response = _calls.send(
            self._stub,
            method,
            request,
            timeout_s=_calls.TOOL_TIMEOUT_S,
            correlation=self._metadata.get(CORRELATION_ID, ""),
        )
        if response.success:
            return _wire.decode(response.result, response.binary_result)
        error = getattr(response, "error", None)
        if error is not None and error.type:
            raise _errors.RemoteToolError(error.type, error.message, error.traceback)
        raise _errors.RemoteToolError(
            "RuntimeError", response.error_message or f"tool {request.tool_name} failed"
        )

    def _tools(self) -> dict[str, RemoteTool]:
        if self._cached is None:
            request = pb.GetExposedElixirToolsRequest(session_id=self._session_id)
            response = _calls.send(self._stub, "GetExposedElixirTools", request)
            if left_out := response.tools_left_out:
                problem = f"{left_out} tools do not fit into a response; the limit is message_bytes_max"
                raise Exhausted(problem, hint="remove some, or raise the limit")
            self._cached = {spec.name: RemoteTool(self, spec) for spec in response.tools}
        return self._cached

    def __getitem__(self, name: str) -> RemoteTool:
        return self._tools()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._tools())

    def __len__(self) -> int:
        return len(self._tools())

    def __repr__(self) -> str:
        return f"RemoteTools({sorted(self._cached) if self._cached is not None else '...'})"


def _parameter(spec: pb.ParameterSpec) -> dict[str, Any]:
    try:
        validation = json.loads(spec.validation_json or "{}")
    except ValueError:
        validation = {}
    return {
        "name": spec.name,
        "type": spec.type,
        "description": spec.description,
        "required": spec.required,
        "default": _wire.decode(spec.default_value) if spec.HasField("default_value") else None,
        "validation": validation,
    }
