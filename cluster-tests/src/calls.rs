//! All requests that can change a session, as values, so that tests can iterate over them.

use std::time::{Duration, Instant};

use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::*;
use snakepit_proto::cluster::cluster_client::ClusterClient;
use snakepit_proto::session::sessions_client::SessionsClient;
use snakepit_proto::session::*;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::Cluster;
use crate::deadline::TIMEOUT;
use crate::raw::{self, any};

/// Largest message accepted.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Time limit of one attempt; for streams, until the response begins.
const ATTEMPT: Duration = Duration::from_secs(8);
/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// All services of one node. They connect on first use, and again after the node restarts.
#[derive(Clone, Debug)]
pub struct Calls {
    /// Id of the node.
    pub node: u64,
    /// The bridge protocol.
    pub bridge: BridgeServiceClient<Channel>,
    /// Calls for sessions that the bridge protocol does not have.
    pub sessions: SessionsClient<Channel>,
    /// Calls for operators.
    pub cluster: ClusterClient<Channel>,
}

impl Cluster {
    /// The services of a node.
    pub fn calls(&self, id: u64) -> Calls {
        let uri = format!("http://{}", self.node_ref(id).addresses.client);
        let endpoint = Endpoint::from_shared(uri)
            .expect("an address")
            .tcp_nodelay(true)
            .timeout(ATTEMPT);
        let channel = endpoint.connect_lazy();
        Calls {
            node: id,
            bridge: BridgeServiceClient::new(channel.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
            sessions: SessionsClient::new(channel.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX),
            cluster: ClusterClient::new(channel),
        }
    }

    /// The services of all nodes, sorted by id.
    pub fn all_calls(&self) -> Vec<Calls> {
        self.ids().into_iter().map(|id| self.calls(id)).collect()
    }
}

/// Send a request to one node after the other, until one of them is available and responds.
pub async fn on_any_node<T, F>(
    nodes: &[Calls],
    first: usize,
    mut send: impl FnMut(Calls) -> F,
) -> Result<Response<T>, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let began = Instant::now();
    let mut index = first;
    loop {
        let result = send(nodes[index % nodes.len()].clone()).await;
        let is_unavailable = result.as_ref().is_err_and(|status| {
            matches!(
                status.code(),
                Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled
            )
        });
        if !is_unavailable || began.elapsed() > TIMEOUT {
            return result;
        }
        index += 1;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

macro_rules! changes {
    ($($change:ident($message:ty): $service:ident.$call:ident,)*) => {
        /// A request that can change the state.
        #[derive(Clone, Debug)]
        #[expect(missing_docs, reason = "each has the name of its call")]
        pub enum Change {
            $($change($message),)*
        }

        impl Change {
            /// Names of all calls that can change the state.
            pub const ALL: &[&str] = &[$(stringify!($change)),*];

            /// The name of its call.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$change(_) => stringify!($change),)*
                }
            }

            /// Send the request to a node, with metadata. Returns the response as text.
            pub async fn send(
                &self,
                node: &Calls,
                metadata: &[(&'static str, &str)],
            ) -> Result<Response<String>, Status> {
                match self {
                    $(Self::$change(message) => {
                        let mut service = node.$service.clone();
                        let response = service.$call(raw::with_metadata(message.clone(), metadata)).await?;
                        Ok(response.map(|message| format!("{message:?}")))
                    })*
                }
            }
        }

        $(impl From<$message> for Change {
            fn from(message: $message) -> Self {
                Self::$change(message)
            }
        })*
    };
}

changes! {
    InitializeSession(InitializeSessionRequest): bridge.initialize_session,
    CleanupSession(CleanupSessionRequest): bridge.cleanup_session,
    Heartbeat(HeartbeatRequest): bridge.heartbeat,
    RegisterVariable(RegisterVariableRequest): bridge.register_variable,
    SetVariable(SetVariableRequest): bridge.set_variable,
    SetVariables(BatchSetVariablesRequest): bridge.set_variables,
    DeleteVariable(DeleteVariableRequest): bridge.delete_variable,
    RollbackVariable(RollbackVariableRequest): bridge.rollback_variable,
    AddDependency(AddDependencyRequest): bridge.add_dependency,
    StartOptimization(StartOptimizationRequest): bridge.start_optimization,
    StopOptimization(StopOptimizationRequest): bridge.stop_optimization,
    RegisterTools(RegisterToolsRequest): bridge.register_tools,
    SetAccess(SetAccessRequest): sessions.set_access,
    RemoveDependency(RemoveDependencyRequest): sessions.remove_dependency,
    PutProgram(PutProgramRequest): sessions.put_program,
    DeleteProgram(DeleteProgramRequest): sessions.delete_program,
    ImportSession(ImportSessionRequest): sessions.import_session,
    Commit(CommitRequest): sessions.commit,
}

/// Create a session.
pub fn create(session: &str) -> InitializeSessionRequest {
    InitializeSessionRequest {
        session_id: session.into(),
        ..Default::default()
    }
}

/// Register a variable with a value as JSON.
pub fn register(session: &str, name: &str, type_name: &str, json: &str) -> RegisterVariableRequest {
    RegisterVariableRequest {
        session_id: session.into(),
        name: name.into(),
        r#type: type_name.into(),
        initial_value: Some(any(type_name, json)),
        ..Default::default()
    }
}

/// Set an integer.
pub fn set(session: &str, name: &str, number: i64) -> SetVariableRequest {
    SetVariableRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        value: Some(raw::integer(number)),
        ..Default::default()
    }
}

/// Set several integers.
pub fn set_all(session: &str, numbers: &[(&str, i64)], atomic: bool) -> BatchSetVariablesRequest {
    let updates = numbers
        .iter()
        .map(|(name, number)| ((*name).to_owned(), raw::integer(*number)));
    BatchSetVariablesRequest {
        session_id: session.into(),
        updates: updates.collect(),
        atomic,
        ..Default::default()
    }
}

/// Set several integers in one step. Missing variables are created.
pub fn commit(session: &str, numbers: &[(&str, i64)]) -> CommitRequest {
    let changes = numbers
        .iter()
        .map(|(name, number)| snakepit_proto::session::Change {
            name: (*name).to_owned(),
            change: Some(change::Change::Set(raw::integer(*number))),
            written_at: "my_tools.py:12".into(),
            ..Default::default()
        });
    CommitRequest {
        session_id: session.into(),
        changes: changes.collect(),
        ..Default::default()
    }
}

/// Read a variable.
pub fn get(session: &str, name: &str) -> GetVariableRequest {
    GetVariableRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        ..Default::default()
    }
}

/// Delete a variable.
pub fn delete(session: &str, name: &str) -> DeleteVariableRequest {
    DeleteVariableRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
    }
}

/// Roll a variable back to a version.
pub fn roll_back(session: &str, name: &str, version: i32) -> RollbackVariableRequest {
    RollbackVariableRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        target_version: version,
        ..Default::default()
    }
}

/// Make one variable depend on another.
pub fn add_dependency(session: &str, from: &str, to: &str, kind: &str) -> AddDependencyRequest {
    AddDependencyRequest {
        session_id: session.into(),
        from_variable: from.into(),
        to_variable: to.into(),
        dependency_type: kind.into(),
    }
}

/// Remove a dependency.
pub fn remove_dependency(session: &str, from: &str, to: &str) -> RemoveDependencyRequest {
    RemoveDependencyRequest {
        session_id: session.into(),
        from_variable: from.into(),
        to_variable: to.into(),
    }
}

/// Lock a variable for an optimization.
pub fn start_optimization(session: &str, name: &str, optimizer: &str) -> StartOptimizationRequest {
    StartOptimizationRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        optimizer_id: optimizer.into(),
        ..Default::default()
    }
}

/// Stop an optimization by its id. An empty id means the caller's own optimization.
pub fn stop_optimization(
    session: &str,
    name: &str,
    optimization_id: &str,
) -> StopOptimizationRequest {
    StopOptimizationRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        optimization_id: optimization_id.into(),
        ..Default::default()
    }
}

/// Set a variable's access rules.
pub fn set_access(session: &str, name: &str, rules: &str) -> SetAccessRequest {
    SetAccessRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        access_control_json: rules.into(),
    }
}

/// Store a program with text as its value. With an empty session id, it belongs to the cluster.
pub fn put_program(session: &str, program: &str, text: &str) -> PutProgramRequest {
    PutProgramRequest {
        session_id: session.into(),
        program_id: program.into(),
        value: Some(any("string", serde_json::Value::from(text).to_string())),
        ..Default::default()
    }
}

/// Delete a program.
pub fn delete_program(session: &str, program: &str) -> DeleteProgramRequest {
    DeleteProgramRequest {
        session_id: session.into(),
        program_id: program.into(),
    }
}

/// End a session.
pub fn clean_up(session: &str, force: bool) -> CleanupSessionRequest {
    CleanupSessionRequest {
        session_id: session.into(),
        force,
        keep_chats: false,
    }
}

/// Register tools of a worker.
pub fn register_tools(session: &str, worker: &str, tools: &[&str]) -> RegisterToolsRequest {
    let tool = |name: &&str| ToolRegistration {
        name: (*name).to_owned(),
        description: format!("does {name}"),
        ..Default::default()
    };
    RegisterToolsRequest {
        session_id: session.into(),
        tools: tools.iter().map(tool).collect(),
        worker_id: worker.into(),
    }
}

/// A page of a variable's history.
pub fn history(session: &str, name: &str, limit: i32, before: i32) -> GetVariableHistoryRequest {
    GetVariableHistoryRequest {
        session_id: session.into(),
        variable_identifier: name.into(),
        limit,
        before_version: before,
    }
}
