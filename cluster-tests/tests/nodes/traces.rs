//! Spans of a whole cluster, received by a collector.

use std::collections::BTreeSet;

use serde_json::json;
use snakepit_cluster_tests::collector::{Collector, Span};
use snakepit_cluster_tests::raw::{any, with_metadata};
use snakepit_cluster_tests::tools::{call, in_session, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::session::jobs_client::JobsClient;
use snakepit_proto::session::sessions_client::SessionsClient;
use snakepit_proto::session::{CommitRequest, PutProgramRequest, Submit};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CLIENT: &str = "b7ad6b7169203331";
const STATE: &str = "vendor=said,other=too";

/// The only span with this name.
fn span_named<'a>(spans: &'a [Span], name: &str) -> &'a Span {
    let matching: Vec<_> = spans.iter().filter(|span| span.name == name).collect();
    assert_eq!(matching.len(), 1, "{name} in {spans:#?}");
    matching[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_spans_of_a_call_are_one_tree() {
    let (collector, address) = Collector::serve().await;
    let endpoint = format!("\"http://{address}\"");
    let spec = Spec::nodes(3)
        .workers_on(2, 1)
        .adapter("busy")
        .set("telemetry.otlp_endpoint", endpoint);
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    cluster.wait_for_tool(1, &call("pid", json!({}))).await;

    let parent = format!("00-{TRACE}-{CLIENT}-01");
    let headers = [
        ("traceparent", parent.as_str()),
        ("tracestate", STATE),
        ("x-snakepit-correlation-id", "c-1"),
    ];
    let set = call("set_and_hold", json!({"name": "x", "value": 1}));
    let request = with_metadata(wire_request(&in_session(set, "s")), &headers);
    let response = cluster.bridge(1).await.execute_tool(request).await.unwrap();
    assert_eq!(response.into_inner().node_id, 2);
    // The Sessions service has spans, too.
    let put = PutProgramRequest {
        session_id: "s".into(),
        program_id: "p".into(),
        value: Some(any("string", "\"text\"")),
        ..PutProgramRequest::default()
    };
    let mut sessions = SessionsClient::new(cluster.channel(3).await);
    let response = sessions
        .put_program(with_metadata(put, &headers))
        .await
        .unwrap();
    let correlation_id = response.metadata().get("x-snakepit-correlation-id");
    assert_eq!(correlation_id.unwrap(), "c-1");

    let is_write = |span: &&Span| span.name == "Sessions/Commit";
    let spans = eventually("the spans have arrived", || async {
        let spans = collector.trace(TRACE);
        let names: BTreeSet<_> = spans.iter().map(|span| span.name.as_str()).collect();
        let expected = [
            "BridgeService/ExecuteTool",
            "ToolCall",
            "Sessions/PutProgram",
        ];
        if expected.iter().all(|name| names.contains(name))
            && spans.iter().any(|span| is_write(&span))
        {
            Ok(spans.clone())
        } else {
            Err(spans.clone())
        }
    })
    .await;
    let (request, tool_call) = (
        span_named(&spans, "BridgeService/ExecuteTool"),
        span_named(&spans, "ToolCall"),
    );
    assert_eq!((request.parent.as_str(), request.node), (CLIENT, 1));
    assert_eq!((&tool_call.parent, tool_call.node), (&request.id, 2));
    let writes: Vec<_> = spans.iter().filter(is_write).collect();
    assert!(!writes.is_empty());
    for write in writes {
        assert_eq!((&write.parent, write.node), (&tool_call.id, 2), "{write:?}");
    }
    let put = span_named(&spans, "Sessions/PutProgram");
    assert_eq!((put.parent.as_str(), put.node), (CLIENT, 3));
    // The parent of every span is in the same trace. The root is the client's span.
    let ids: BTreeSet<_> = spans.iter().map(|span| span.id.as_str()).collect();
    for span in &spans {
        assert!(
            span.parent == CLIENT || ids.contains(span.parent.as_str()),
            "{span:?}"
        );
        assert_eq!(span.state, STATE, "{span:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_span_of_a_failed_attempt_has_an_error_and_its_job() {
    let (collector, address) = Collector::serve().await;
    let spec = Spec::nodes(1)
        .workers_on(1, 1)
        .adapter("busy")
        .set("telemetry.otlp_endpoint", format!("\"http://{address}\""));
    let cluster = Cluster::start(spec).await;
    cluster.session("s").await;
    cluster.wait_for_tool(1, &call("pid", json!({}))).await;

    let submit = |tool: &str, arguments| Submit {
        name: tool.into(),
        tool: tool.into(),
        parameters: wire_request(&call(tool, arguments)).parameters,
        ..Submit::default()
    };
    let request = CommitRequest {
        session_id: "s".into(),
        submits: vec![
            submit("set_and_fail", json!({"name": "x", "value": 1})),
            submit("pid", json!({})),
        ],
        ..CommitRequest::default()
    };
    let parent = format!("00-{TRACE}-{CLIENT}-01");
    let request = with_metadata(request, &[("traceparent", parent.as_str())]);
    let mut jobs = JobsClient::new(cluster.channel(1).await);
    jobs.commit_jobs(request).await.unwrap();

    let attempts = eventually("the spans have arrived", || async {
        let spans = collector.trace(TRACE).into_iter();
        let attempts = spans.filter(|span| span.name == "ToolCall");
        let attempts: BTreeSet<_> = attempts.map(|span| (span.job, span.error)).collect();
        match attempts.len() {
            2 => Ok(attempts),
            _ => Err(attempts),
        }
    })
    .await;
    let expected = [
        ("pid@s", ""),
        ("set_and_fail@s", "the tool has raised ValueError"),
    ];
    let expected = expected.map(|(job, error)| (job.to_owned(), error.to_owned()));
    assert_eq!(attempts, expected.into());
}
