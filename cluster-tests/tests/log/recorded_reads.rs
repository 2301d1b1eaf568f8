//! For each method that returns variables, the log says what a tool has read.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde_json::json;
use snakepit_cluster_tests::raw::{any, integer, with_metadata};
use snakepit_cluster_tests::tools::{call, in_pool, in_session, run_tool};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::CALL_TOKEN;
use snakepit_proto::session::sessions_client::SessionsClient;
use snakepit_proto::session::{
    Change, CommitRequest, ExportSessionRequest, ListChange, ReadListRequest, change,
};
use snakepit_proto::worker::worker_service_client::WorkerServiceClient;
use snakepit_proto::worker::{self, FromWorker, Hello, ToWorker, from_worker, to_worker};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::recorded_calls::{formatted, reads};

/// Methods, and what a tool has read with each of them. Variable `x` has version 2 at first. `Commit` creates `list`.
const METHODS: [(&str, &[&str]); 13] = [
    ("Connect", &[]),
    ("GetVariable", &["s/x@2"]),
    ("GetVariables", &["s/x@2"]),
    ("ListVariables", &["s/x@2"]),
    ("InitializeSession", &["s/x@2"]),
    ("WatchVariables", &["s/x@2"]),
    ("ExportSession", &["s/x@2"]),
    ("ExportParts", &["s/x@2"]),
    ("GetVariableHistory", &["s/x@2", "s/x@1"]),
    ("StopOptimization", &["s/x@2"]),
    ("RollbackVariable", &["s/x@3"]),
    ("Commit", &["s/x@4", "s/list@2"]),
    ("ReadList", &["s/list@2"]),
];

/// A process that offers the tool `read`.
struct Process {
    outgoing: mpsc::Sender<FromWorker>,
    incoming: Streaming<ToWorker>,
}

impl Process {
    async fn start(cluster: &Cluster) -> Self {
        let (outgoing, messages) = mpsc::channel(1);
        let tool = ToolSpec {
            name: "read".into(),
            atomic: true,
            ..ToolSpec::default()
        };
        let hello = Hello {
            protocol: 1,
            revision: 2,
            worker_id: "reader-1".into(),
            pid: std::process::id(),
            tools: vec![tool],
            slots: 1,
            credits: 1,
            offer: "reader".into(),
            ..Hello::default()
        };
        send(&outgoing, from_worker::Message::Hello(hello)).await;
        let mut client = WorkerServiceClient::new(cluster.channel(1).await);
        let incoming = client.connect(ReceiverStream::new(messages)).await;
        Self {
            outgoing,
            incoming: incoming.unwrap().into_inner(),
        }
    }

    async fn next_call(&mut self) -> worker::Call {
        loop {
            let message = self.incoming.message().await.unwrap();
            let message = message.expect("the stream continues").message;
            if let Some(to_worker::Message::Calls(calls)) = message {
                return calls.calls.into_iter().next().expect("a call");
            }
        }
    }

    async fn finish(&self, sequence: u64) {
        let result = worker::Result {
            sequence,
            success: true,
            value: Some(any("string", "\"done\"")),
            ..worker::Result::default()
        };
        let results = worker::Results {
            results: vec![result],
            ..worker::Results::default()
        };
        send(&self.outgoing, from_worker::Message::Results(results)).await;
    }
}

async fn send(outgoing: &mpsc::Sender<FromWorker>, message: from_worker::Message) {
    let message = Some(message);
    outgoing.send(FromWorker { message }).await.unwrap();
}

/// Calls a method for a running tool call, with the call's token.
async fn read(cluster: &Cluster, method: &str, token: &str) {
    let token = [(CALL_TOKEN, token)];
    let mut bridge = cluster.bridge(1).await;
    macro_rules! ask {
        ($client:ident.$method:ident($request:expr)) => {{
            let response = $client.$method(with_metadata($request, &token)).await;
            response.unwrap().into_inner()
        }};
    }
    let (session_id, variable_identifier) = ("s".to_owned(), "x".to_owned());
    match method {
        // Only the node's own workers get variables with a call.
        "Connect" => {}
        "GetVariable" => {
            ask!(bridge.get_variable(GetVariableRequest {
                session_id,
                variable_identifier,
                ..Default::default()
            }));
        }
        "GetVariables" => {
            ask!(bridge.get_variables(BatchGetVariablesRequest {
                session_id,
                variable_identifiers: vec![variable_identifier],
                ..Default::default()
            }));
        }
        "ListVariables" => {
            ask!(bridge.list_variables(ListVariablesRequest {
                session_id,
                ..Default::default()
            }));
        }
        "InitializeSession" => {
            ask!(bridge.initialize_session(InitializeSessionRequest {
                session_id,
                ..Default::default()
            }));
        }
        "WatchVariables" => {
            let mut updates = ask!(bridge.watch_variables(WatchVariablesRequest {
                session_id,
                include_initial_values: true,
                ..Default::default()
            }));
            updates.message().await.unwrap().expect("the initial value");
        }
        "ExportSession" => {
            let mut sessions = SessionsClient::new(cluster.channel(1).await);
            ask!(sessions.export_session(ExportSessionRequest {
                session_id,
                ..Default::default()
            }));
        }
        "ExportParts" => {
            let mut sessions = SessionsClient::new(cluster.channel(1).await);
            let mut parts = ask!(sessions.export_parts(ExportSessionRequest {
                session_id,
                ..Default::default()
            }));
            while parts.message().await.unwrap().is_some() {}
        }
        "GetVariableHistory" => {
            ask!(bridge.get_variable_history(GetVariableHistoryRequest {
                session_id,
                variable_identifier,
                ..Default::default()
            }));
        }
        "StopOptimization" => {
            ask!(bridge.stop_optimization(StopOptimizationRequest {
                session_id,
                variable_identifier,
                ..Default::default()
            }));
        }
        "RollbackVariable" => {
            ask!(bridge.rollback_variable(RollbackVariableRequest {
                session_id,
                variable_identifier,
                target_version: 1,
                ..Default::default()
            }));
        }
        "Commit" => {
            let pop = ListChange {
                remove_last: 1,
                return_removed: true,
                ..Default::default()
            };
            let list = change::Change::Set(any("list", "[1]"));
            let mut sessions = SessionsClient::new(cluster.channel(1).await);
            for changes in [
                vec![("list", list), ("x", change::Change::Add(integer(1)))],
                vec![("list", change::Change::List(pop))],
            ] {
                let changes = changes.into_iter().map(|(name, change)| Change {
                    name: name.into(),
                    change: Some(change),
                    ..Default::default()
                });
                ask!(sessions.commit(CommitRequest {
                    session_id: session_id.clone(),
                    changes: changes.collect(),
                    ..Default::default()
                }));
            }
        }
        "ReadList" => {
            let mut sessions = SessionsClient::new(cluster.channel(1).await);
            ask!(sessions.read_list(ReadListRequest {
                session_id,
                variable_identifier: "list".into(),
                ..Default::default()
            }));
        }
        other => panic!("{other} is not called"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_says_what_a_tool_has_read_with_each_method() {
    let tested: BTreeSet<_> = METHODS.iter().map(|(name, _)| (*name).to_owned()).collect();
    let missing: Vec<_> = methods_with_variables()
        .difference(&tested)
        .cloned()
        .collect();
    assert!(missing.is_empty(), "add {missing:?} to this test");

    let cluster = Cluster::start(Spec::nodes(1)).await;
    cluster.session("s").await;
    let registration = RegisterVariableRequest {
        session_id: "s".into(),
        name: "x".into(),
        r#type: "integer".into(),
        initial_value: Some(integer(1)),
        ..RegisterVariableRequest::default()
    };
    let mut bridge = cluster.bridge(1).await;
    bridge.register_variable(registration).await.unwrap();
    let client = cluster.client();
    client
        .set_variable("s", "x", &json!(2), None)
        .await
        .unwrap();
    let mut process = Process::start(&cluster).await;
    let mut answers = Vec::new();
    for (method, expected) in METHODS {
        let caller = client.clone();
        let request = in_pool(in_session(call("read", json!({})), "s"), "reader");
        let answer = tokio::spawn(async move { run_tool(&caller, request).await });
        let running = process.next_call().await;
        assert_eq!(running.values, None);
        read(&cluster, method, &running.call_token).await;
        process.finish(running.sequence).await;
        answers.push((method, expected, answer.await.unwrap()));
    }
    for (method, expected, answer) in answers {
        let reads_of_call = reads(&cluster, &answer).await;
        assert_eq!(formatted(&reads_of_call), expected, "{method}");
    }
}

/// The methods whose responses contain variables, according to the schema.
fn methods_with_variables() -> BTreeSet<String> {
    let files = FileDescriptorSet::decode(snakepit_proto::DESCRIPTORS)
        .unwrap()
        .file;
    let mut parts = BTreeMap::new();
    for file in &files {
        for message in &file.message_type {
            add_parts(&format!(".{}", file.package()), message, &mut parts);
        }
    }
    let has_variables = |response: &str| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![response.to_owned()]);
        while let Some(name) = next.pop() {
            if seen.insert(name.clone()) {
                next.extend(parts.get(&name).into_iter().flatten().cloned());
            }
        }
        seen.contains(".snakepit.bridge.Variable")
    };
    let services = files.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    methods
        .filter(|method| has_variables(method.output_type()))
        // Tools may not call it.
        .filter(|method| method.name() != "WatchWithJobs")
        .map(|method| method.name().to_owned())
        .collect()
}

/// Adds the types of a message's fields, by the name of the message.
fn add_parts(scope: &str, message: &DescriptorProto, parts: &mut BTreeMap<String, Vec<String>>) {
    let name = format!("{scope}.{}", message.name());
    for nested in &message.nested_type {
        add_parts(&name, nested, parts);
    }
    let types = message
        .field
        .iter()
        .map(|field| field.type_name().to_owned());
    parts.insert(name, types.collect());
}
