//! Correlation ids and telemetry events.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_cluster_tests::raw::{header_of, integer, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::telemetry_control::Control;
use snakepit_proto::bridge::*;
use snakepit_proto::headers;
use snakepit_proto::session::sessions_client::SessionsClient;
use snakepit_proto::session::{GetProgramRequest, ListProgramsRequest};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Streaming};

fn correlation_id_of<T>(response: &Response<T>) -> Option<String> {
    let id = headers::text(response.metadata().as_ref(), headers::CORRELATION_ID);
    id.unwrap().map(Cow::into_owned)
}

fn add_request(metadata: &[(&str, &str)]) -> ExecuteToolRequest {
    let metadata = metadata
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    ExecuteToolRequest {
        tool_name: "add".into(),
        parameters: BTreeMap::from([("a".into(), integer(1)), ("b".into(), integer(2))]),
        metadata: metadata.collect(),
        ..ExecuteToolRequest::default()
    }
}

#[tokio::test]
async fn responses_and_errors_have_the_correlation_id() {
    let cluster = Cluster::start(Spec::nodes(1).workers(1)).await;
    let mut node = cluster.bridge(1).await;
    let header = [(headers::CORRELATION_ID, "c 1")];

    let response = node.ping(PingRequest::default()).await.unwrap();
    assert_eq!(correlation_id_of(&response), None);
    let response = node
        .ping(with_metadata(PingRequest::default(), &header))
        .await;
    assert_eq!(
        correlation_id_of(&response.unwrap()).as_deref(),
        Some("c 1")
    );
    let not_ascii = [(headers::CORRELATION_ID, "größer")];
    let response = node
        .ping(with_metadata(PingRequest::default(), &not_ascii))
        .await;
    assert_eq!(
        correlation_id_of(&response.unwrap()).as_deref(),
        Some("größer")
    );
    let missing = GetSessionRequest {
        session_id: "none".into(),
    };
    let refused = node
        .get_session(with_metadata(missing, &header))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert_eq!(header_of(&refused, headers::CORRELATION_ID), "c 1");
    let long = "x".repeat(257);
    let long = [(headers::CORRELATION_ID, long.as_str())];
    let refused = node
        .ping(with_metadata(PingRequest::default(), &long))
        .await;
    assert_eq!(refused.unwrap_err().code(), Code::InvalidArgument);

    // The Sessions service does the same.
    let mut sessions = SessionsClient::new(cluster.channel(1).await);
    let list = ListProgramsRequest::default();
    let response = sessions
        .list_programs(with_metadata(list.clone(), &header))
        .await;
    assert_eq!(
        correlation_id_of(&response.unwrap()).as_deref(),
        Some("c 1")
    );
    assert_eq!(
        correlation_id_of(&sessions.list_programs(list).await.unwrap()),
        None
    );
    let missing = GetProgramRequest {
        program_id: "none".into(),
        ..GetProgramRequest::default()
    };
    let refused = sessions.get_program(with_metadata(missing, &header)).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert_eq!(header_of(&refused, headers::CORRELATION_ID), "c 1");

    let response = node.execute_tool(add_request(&[])).await.unwrap();
    assert_eq!(
        correlation_id_of(&response).map(|id| id.len()),
        Some(36),
        "{response:?}"
    );
    let request = add_request(&[("correlation_id", "c-2")]);
    let response = node
        .execute_tool(with_metadata(request, &header))
        .await
        .unwrap();
    assert_eq!(correlation_id_of(&response).as_deref(), Some("c-2"));
    let response = node
        .execute_tool(with_metadata(add_request(&[]), &header))
        .await;
    assert_eq!(
        correlation_id_of(&response.unwrap()).as_deref(),
        Some("c 1")
    );
}

/// Call a tool until only events with this name arrive. Returns the last one.
async fn only_events(
    name: &str,
    node: &mut BridgeServiceClient<Channel>,
    events: &mut Streaming<TelemetryEvent>,
) -> TelemetryEvent {
    let mut in_a_row = 0;
    let arrive = async {
        loop {
            node.execute_tool(add_request(&[])).await.unwrap();
            // If the filter changes during a call, that call may have no event.
            let next = tokio::time::timeout(Duration::from_secs(1), events.message());
            let Ok(event) = next.await else { continue };
            let event = event.unwrap().expect("the stream goes on");
            let is_selected = event.event_parts.join(".") == name;
            in_a_row = if is_selected { in_a_row + 1 } else { 0 };
            // Without a filter, each call has several events.
            if in_a_row == 3 {
                break event;
            }
        }
    };
    let event = tokio::time::timeout(Duration::from_secs(20), arrive).await;
    event.unwrap_or_else(|_| panic!("other events than {name} arrive"))
}

#[tokio::test(flavor = "multi_thread")]
async fn controls_select_the_events_of_a_stream() {
    let mut cluster = Cluster::start(Spec::nodes(1).workers(1)).await;
    let mut node = cluster.bridge(1).await;
    let (controls, receiver) = tokio::sync::mpsc::channel(4);
    let select = |allow: &str| {
        let filter = TelemetryEventFilter {
            allow: vec![allow.into()],
            deny: Vec::new(),
        };
        let control = Some(Control::Filter(filter));
        controls.try_send(TelemetryControl { control }).unwrap();
    };
    select("request.*");
    let response = node.stream_telemetry(ReceiverStream::new(receiver)).await;
    let mut events = response.unwrap().into_inner();
    let executed = only_events("request.executed", &mut node, &mut events).await;
    assert_eq!(executed.metadata["tool"], "add");
    assert_eq!(executed.metadata["node_id"], "1");
    select("snakepit.pool.call.*");
    only_events("pool.call.dispatched", &mut node, &mut events).await;

    let end = tokio::spawn(async move { while let Ok(Some(_)) = events.message().await {} });
    cluster.node(1).stop();
    let end = tokio::time::timeout(Duration::from_secs(10), end).await;
    end.expect("the stream ends").unwrap();
}
