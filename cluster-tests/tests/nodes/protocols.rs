//! The protocols of a node: all calls of the bridge, health checks, reflection and HTTP.

use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::*;
use tonic::{Code, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

const BRIDGE: &str = "snakepit.bridge.BridgeService";

macro_rules! call_all {
    ($node:ident: $($name:literal => $call:ident($request:expr)),* $(,)?) => {
        vec![$(($name, $node.$call($request).await.err())),*]
    };
}

#[tokio::test]
async fn all_calls_of_the_bridge_exist() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut node = cluster.bridge(1).await;
    let results: Vec<(&str, Option<Status>)> = call_all!(node:
        "Ping" => ping(PingRequest::default()),
        "InitializeSession" => initialize_session(InitializeSessionRequest::default()),
        "CleanupSession" => cleanup_session(CleanupSessionRequest::default()),
        "GetSession" => get_session(GetSessionRequest::default()),
        "Heartbeat" => heartbeat(HeartbeatRequest::default()),
        "GetVariable" => get_variable(GetVariableRequest::default()),
        "SetVariable" => set_variable(SetVariableRequest::default()),
        "GetVariables" => get_variables(BatchGetVariablesRequest::default()),
        "SetVariables" => set_variables(BatchSetVariablesRequest::default()),
        "RegisterVariable" => register_variable(RegisterVariableRequest::default()),
        "ListVariables" => list_variables(ListVariablesRequest::default()),
        "DeleteVariable" => delete_variable(DeleteVariableRequest::default()),
        "ExecuteTool" => execute_tool(ExecuteToolRequest::default()),
        "ExecuteStreamingTool" => execute_streaming_tool(ExecuteToolRequest::default()),
        "RegisterTools" => register_tools(RegisterToolsRequest::default()),
        "GetExposedElixirTools" => get_exposed_elixir_tools(GetExposedElixirToolsRequest::default()),
        "ExecuteElixirTool" => execute_elixir_tool(ExecuteElixirToolRequest::default()),
        "WatchVariables" => watch_variables(WatchVariablesRequest::default()),
        "AddDependency" => add_dependency(AddDependencyRequest::default()),
        "StartOptimization" => start_optimization(StartOptimizationRequest::default()),
        "StopOptimization" => stop_optimization(StopOptimizationRequest::default()),
        "GetVariableHistory" => get_variable_history(GetVariableHistoryRequest::default()),
        "RollbackVariable" => rollback_variable(RollbackVariableRequest::default()),
        "StreamTelemetry" => stream_telemetry(tokio_stream::iter([TelemetryControl::default()])),
    );
    for (name, failure) in &results {
        if let Some(status) = failure {
            assert!(
                !matches!(
                    status.code(),
                    Code::Unknown | Code::Internal | Code::Unimplemented
                ),
                "{name}: {status:?}"
            );
            // For unknown calls, tonic returns an empty message.
            assert!(!status.message().is_empty(), "{name}: {status:?}");
        }
    }
    let methods = bridge_methods(&cluster).await;
    let names: Vec<_> = results.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(
        methods, names,
        "the schema has the calls that this test makes"
    );
}

/// Names of all calls of the bridge, read with reflection, in the order of the schema.
async fn bridge_methods(cluster: &Cluster) -> Vec<String> {
    use prost::Message as _;
    let request = MessageRequest::FileContainingSymbol(BRIDGE.into());
    let Some(MessageResponse::FileDescriptorResponse(files)) =
        reflect(cluster, request).await.message_response
    else {
        panic!("reflection has no file for {BRIDGE}");
    };
    let files = files.file_descriptor_proto.iter();
    let files =
        files.map(|bytes| prost_types::FileDescriptorProto::decode(bytes.as_ref()).unwrap());
    let services = files.flat_map(|file| file.service);
    let bridge = services.filter(|service| service.name() == "BridgeService");
    bridge
        .flat_map(|service| service.method)
        .map(|method| method.name().to_owned())
        .collect()
}

async fn reflect(cluster: &Cluster, message: MessageRequest) -> ServerReflectionResponse {
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(message),
    };
    let mut reflection = ServerReflectionClient::new(cluster.channel(1).await);
    let responses = reflection
        .server_reflection_info(tokio_stream::iter([request]))
        .await
        .unwrap();
    responses
        .into_inner()
        .message()
        .await
        .unwrap()
        .expect("a response")
}

#[tokio::test]
async fn health_reflection_and_http_are_served() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let health = HealthClient::new(cluster.channel(1).await);
    for service in ["", BRIDGE, "snakepit.cluster.v1.Cluster"] {
        eventually("the service is healthy", || {
            let mut health = health.clone();
            let service = service.to_owned();
            async move {
                let response = health.check(HealthCheckRequest { service }).await;
                match response.unwrap().into_inner().status() {
                    ServingStatus::Serving => Ok(()),
                    status => Err(status),
                }
            }
        })
        .await;
    }
    let Some(MessageResponse::ListServicesResponse(services)) =
        reflect(&cluster, MessageRequest::ListServices(String::new()))
            .await
            .message_response
    else {
        panic!("reflection lists no services");
    };
    let names: Vec<_> = services
        .service
        .into_iter()
        .map(|service| service.name)
        .collect();
    for name in [
        BRIDGE,
        "grpc.health.v1.Health",
        "snakepit.cluster.v1.Cluster",
        "snakepit.cluster.v1.Audit",
    ] {
        assert!(
            names.iter().any(|other| other == name),
            "{name} is not in {names:?}"
        );
    }
    // Requests of all services are counted.
    cluster.status(1).await;
    for (path, expected) in [
        ("/livez", "ok"),
        ("/readyz", "ok"),
        (
            "/metrics",
            "snakepit_requests_total{call=\"Status\",code=\"ok\"}",
        ),
    ] {
        let (code, body) = cluster.http(1, path).await;
        assert_eq!(code, "200", "{path}: {body}");
        assert!(body.contains(expected), "{path}: {body}");
    }
    assert_eq!(cluster.http(1, "/nothing").await.0, "404");
    assert!(cluster.node(1).stop().success());
}
