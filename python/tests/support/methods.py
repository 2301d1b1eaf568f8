"""The gRPC methods that the package calls, and handlers for fake nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass

from snakepit._proto import cluster_v1_pb2, session_v1_pb2
from snakepit._proto import snakepit_bridge_pb2 as pb
from snakepit._transport import _methods

ALL = [method for method in vars(_methods).values() if isinstance(method, _methods.Method)]
_SERVICES = {
    service.full_name: service
    for file in (pb, session_v1_pb2, cluster_v1_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
}


def method_descriptor(method: _methods.Method[Any, Any]) -> Any:
    """The description of a method in the schema."""
    return _SERVICES[method.service].methods_by_name[method.name]


class _ByPath(grpc.GenericRpcHandler):
    def __init__(self, handlers: dict[str, grpc.RpcMethodHandler[Any, Any]]) -> None:
        self._handlers = handlers

    def service(
        self, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        return self._handlers.get(handler_call_details.method)


def handlers(
    handle: Callable[[str, Any, grpc.ServicerContext], Any],
    watch: Callable[[Any, grpc.ServicerContext], Any],
    stream_tool: Callable[[Any, grpc.ServicerContext], Any] | None = None,
) -> grpc.GenericRpcHandler:
    """Handlers for all methods of the schema that a client does not stream to."""

    def unary(name: str) -> Callable[[Any, grpc.ServicerContext], Any]:
        return lambda request, context: handle(name, request, context)

    by_path: dict[str, grpc.RpcMethodHandler[Any, Any]] = {}
    for service in _SERVICES.values():
        for method in service.methods:
            if method.client_streaming:
                continue
            make: Any = grpc.unary_unary_rpc_method_handler
            function = unary(method.name)
            if method.server_streaming:
                make = grpc.unary_stream_rpc_method_handler
                function = (stream_tool or count) if method.name == "ExecuteStreamingTool" else watch
            by_path[f"/{service.full_name}/{method.name}"] = make(
                function,
                request_deserializer=GetMessageClass(method.input_type).FromString,
                response_serializer=GetMessageClass(method.output_type).SerializeToString,
            )
    return _ByPath(by_path)


def count(request: pb.ExecuteToolRequest, context: grpc.ServicerContext) -> Any:
    for n in range(3):
        yield pb.ToolChunk(chunk_id=f"count-{n}", data=str(n).encode())
    if request.tool_name == "breaks":
        context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")
    failure = {"error_type": "ValueError", "error_message": "half way"}
    yield pb.ToolChunk(is_final=True, metadata=failure if request.tool_name == "raises" else {})
