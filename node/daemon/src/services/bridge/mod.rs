//! The bridge protocol. Each call has its own file. Its function `handle` knows no gRPC, so that other protocols can
//! call it.

pub(crate) mod add_dependency;
pub(crate) mod cleanup_session;
pub(crate) mod delete_variable;
pub(crate) mod execute_elixir_tool;
pub(crate) mod execute_streaming_tool;
pub(crate) mod execute_tool;
pub(crate) mod get_exposed_elixir_tools;
pub(crate) mod get_session;
pub(crate) mod get_variable;
pub(crate) mod get_variable_history;
pub(crate) mod get_variables;
pub(crate) mod heartbeat;
pub(crate) mod initialize_session;
pub(crate) mod list_variables;
pub(crate) mod ping;
pub(crate) mod register_tools;
pub(crate) mod register_variable;
pub(crate) mod rollback_variable;
pub(crate) mod set_variable;
pub(crate) mod set_variables;
pub(crate) mod start_optimization;
pub(crate) mod stop_optimization;
pub(crate) mod stream_telemetry;
mod telemetry_filter;
pub(crate) mod watch_variables;

use snakepit_proto::bridge::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl bridge_service_server::BridgeService {
        type ExecuteStreamingToolStream = ResponseStream<ToolChunk>;
        type WatchVariablesStream = ResponseStream<VariableUpdate>;
        type StreamTelemetryStream = ResponseStream<TelemetryEvent>;
    }
    "Ping" ping(PingRequest) -> PingResponse;
    "InitializeSession" initialize_session(InitializeSessionRequest) -> InitializeSessionResponse;
    "CleanupSession" cleanup_session(CleanupSessionRequest) -> CleanupSessionResponse;
    "GetSession" get_session(GetSessionRequest) -> GetSessionResponse;
    "Heartbeat" heartbeat(HeartbeatRequest) -> HeartbeatResponse;
    "GetVariable" get_variable(GetVariableRequest) -> GetVariableResponse;
    "SetVariable" set_variable(SetVariableRequest) -> SetVariableResponse;
    "GetVariables" get_variables(BatchGetVariablesRequest) -> BatchGetVariablesResponse;
    "SetVariables" set_variables(BatchSetVariablesRequest) -> BatchSetVariablesResponse;
    "RegisterVariable" register_variable(RegisterVariableRequest) -> RegisterVariableResponse;
    "ListVariables" list_variables(ListVariablesRequest) -> ListVariablesResponse;
    "DeleteVariable" delete_variable(DeleteVariableRequest) -> DeleteVariableResponse;
    "RegisterTools" register_tools(RegisterToolsRequest) -> RegisterToolsResponse;
    "GetExposedElixirTools" get_exposed_elixir_tools(GetExposedElixirToolsRequest)
        -> GetExposedElixirToolsResponse;
    "WatchVariables" watch_variables(WatchVariablesRequest) -> ResponseStream<VariableUpdate>;
    "AddDependency" add_dependency(AddDependencyRequest) -> AddDependencyResponse;
    "StartOptimization" start_optimization(StartOptimizationRequest) -> StartOptimizationResponse;
    "StopOptimization" stop_optimization(StopOptimizationRequest) -> StopOptimizationResponse;
    "GetVariableHistory" get_variable_history(GetVariableHistoryRequest)
        -> GetVariableHistoryResponse;
    "RollbackVariable" rollback_variable(RollbackVariableRequest) -> RollbackVariableResponse;
    "StreamTelemetry" stream_telemetry(tonic::Streaming<TelemetryControl>)
        -> ResponseStream<TelemetryEvent>;
    "ExecuteTool" execute_tool(ExecuteToolRequest) -> ExecuteToolResponse;
    "ExecuteStreamingTool" execute_streaming_tool(ExecuteToolRequest) -> ResponseStream<ToolChunk>;
    "ExecuteElixirTool" execute_elixir_tool(ExecuteElixirToolRequest) -> ExecuteElixirToolResponse;
}
