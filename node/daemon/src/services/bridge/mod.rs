//! The bridge service, with one file per subject. Handlers are named after their RPCs but don't depend on gRPC, so the
//! HTTP API and MCP call them too.

mod optimization;
pub(crate) mod reads;
pub(crate) mod sessions;
mod telemetry;
pub(crate) mod tools;
pub(crate) mod versions;
pub(crate) mod writes;

use snakepit_proto::bridge::*;

use crate::messages::convert::ResponseStream;
use crate::services::serve::service;

service! {
    impl bridge_service_server::BridgeService {
        type ExecuteStreamingToolStream = ResponseStream<ToolChunk>;
        type WatchVariablesStream = ResponseStream<VariableUpdate>;
        type StreamTelemetryStream = ResponseStream<TelemetryEvent>;
    }
    "Ping" ping(PingRequest) -> PingResponse = sessions::ping;
    "InitializeSession" initialize_session(InitializeSessionRequest)
        -> InitializeSessionResponse = sessions::initialize_session;
    "CleanupSession" cleanup_session(CleanupSessionRequest) -> CleanupSessionResponse = sessions::cleanup_session;
    "GetSession" get_session(GetSessionRequest) -> GetSessionResponse = sessions::get_session;
    "Heartbeat" heartbeat(HeartbeatRequest) -> HeartbeatResponse = sessions::heartbeat;
    "GetVariable" get_variable(GetVariableRequest) -> GetVariableResponse = reads::get_variable;
    "SetVariable" set_variable(SetVariableRequest) -> SetVariableResponse = writes::set_variable;
    "GetVariables" get_variables(BatchGetVariablesRequest) -> BatchGetVariablesResponse = reads::get_variables;
    "SetVariables" set_variables(BatchSetVariablesRequest) -> BatchSetVariablesResponse = writes::set_variables;
    "RegisterVariable" register_variable(RegisterVariableRequest)
        -> RegisterVariableResponse = writes::register_variable;
    "ListVariables" list_variables(ListVariablesRequest) -> ListVariablesResponse = reads::list_variables;
    "DeleteVariable" delete_variable(DeleteVariableRequest) -> DeleteVariableResponse = writes::delete_variable;
    "RegisterTools" register_tools(RegisterToolsRequest) -> RegisterToolsResponse = tools::register_tools;
    "GetExposedElixirTools" get_exposed_elixir_tools(GetExposedElixirToolsRequest)
        -> GetExposedElixirToolsResponse = tools::get_exposed_elixir_tools;
    "WatchVariables" watch_variables(WatchVariablesRequest) -> ResponseStream<VariableUpdate> = reads::watch_variables;
    "AddDependency" add_dependency(AddDependencyRequest) -> AddDependencyResponse = optimization::add_dependency;
    "StartOptimization" start_optimization(StartOptimizationRequest)
        -> StartOptimizationResponse = optimization::start_optimization;
    "StopOptimization" stop_optimization(StopOptimizationRequest)
        -> StopOptimizationResponse = optimization::stop_optimization;
    "GetVariableHistory" get_variable_history(GetVariableHistoryRequest)
        -> GetVariableHistoryResponse = versions::get_variable_history;
    "RollbackVariable" rollback_variable(RollbackVariableRequest)
        -> RollbackVariableResponse = versions::rollback_variable;
    "StreamTelemetry" stream_telemetry(tonic::Streaming<TelemetryControl>)
        -> ResponseStream<TelemetryEvent> = telemetry::stream_telemetry;
    "ExecuteTool" execute_tool(ExecuteToolRequest) -> ExecuteToolResponse = tools::execute_tool;
    "ExecuteStreamingTool" execute_streaming_tool(ExecuteToolRequest)
        -> ResponseStream<ToolChunk> = tools::execute_streaming_tool;
    "ExecuteElixirTool" execute_elixir_tool(ExecuteElixirToolRequest)
        -> ExecuteElixirToolResponse = tools::execute_elixir_tool;
}
