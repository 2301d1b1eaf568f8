//! Tests trace headers, and the export of spans to a collector.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue as Pair;
use opentelemetry_proto::tonic::common::v1::any_value::Value as Any;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response};

use super::*;

const BRIDGE: &str = "snakepit.bridge.BridgeService";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

fn context_of(parent: &str) -> Context {
    let context = TraceContext {
        parent: parent.to_owned(),
        state: String::new(),
    };
    context.to_context()
}

#[test]
fn trace_parents_are_parsed_and_formatted() {
    let formatted = |parent: &str| TraceContext::child_context(&context_of(parent)).parent;
    assert_eq!(formatted(PARENT), PARENT);
    let unsampled = PARENT.replace("31-01", "31-00");
    assert_eq!(formatted(&unsampled), unsampled);
    // A later version, with more parts and flags.
    let later = format!(
        "{}-more",
        PARENT.replacen("00", "01", 1).replace("31-01", "31-03")
    );
    assert_eq!(formatted(&later), PARENT);
    for invalid in [
        "",
        "00",
        &format!("{PARENT}-more"),
        &PARENT.replacen("00", "ff", 1),
        &PARENT.to_uppercase(),
        &PARENT.replace('a', "g"),
        &PARENT.replace("b7ad6b7169203331", "0000000000000000"),
        &PARENT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
        &PARENT[..54],
    ] {
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, invalid.parse().unwrap());
        assert_eq!(
            TraceContext::from_headers(&headers),
            TraceContext::default()
        );
    }
}

#[test]
fn a_valid_trace_state_is_passed_on_with_its_trace() {
    let passed_on = |parent: &str, states: &[&str]| {
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, parent.parse().unwrap());
        for state in states {
            headers.append(TRACESTATE, state.parse().unwrap());
        }
        let context = TraceContext::from_headers(&headers);
        (!context.parent.is_empty(), context.state)
    };
    assert_eq!(passed_on(PARENT, &[]), (true, String::new()));
    let states = ["a=1", "b=2"];
    assert_eq!(passed_on(PARENT, &states), (true, "a=1,b=2".into()));
    assert_eq!(passed_on("none", &["a=1"]), (false, String::new()));
    assert_eq!(passed_on(PARENT, &["no list"]), (true, String::new()));
    let long = format!("a={}", "x".repeat(TRACESTATE_BYTES_MAX));
    assert_eq!(passed_on(PARENT, &[&long]), (true, String::new()));
    assert_eq!(
        passed_on(PARENT, &["b=1", &long, "c=2"]),
        (true, "b=1,c=2".into())
    );
    let entries: Vec<_> = (0..8)
        .map(|id| format!("v{id}={}", "x".repeat(97)))
        .collect();
    let entries: Vec<_> = entries.iter().map(String::as_str).collect();
    assert_eq!(passed_on(PARENT, &entries), (true, entries[..5].join(",")));
}

#[tokio::test]
async fn spans_are_no_ops_if_traces_are_off() {
    let mut headers = HeaderMap::new();
    headers.insert(TRACEPARENT, PARENT.parse().unwrap());
    let span = RequestSpan::serve(BRIDGE, "Ping", &headers);
    assert!(span.0.is_none() && span.child_context().is_none());
    span.run(async {
        set(keys::TOOL, || -> String { panic!("the value is computed") });
    })
    .await;
    assert_eq!(TraceContext::from_headers(&headers).parent, PARENT);
    span.end(Code::Ok);
    assert!(init_traces(&Settings::default()).unwrap().is_none());
}

/// A collector that stores the requests that it receives.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, tonic::Status> {
        self.0.lock().unwrap().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    async fn serve() -> (Self, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let collector = Self::default();
        let service = TraceServiceServer::new(collector.clone());
        tokio::spawn(
            Server::builder()
                .add_service(service)
                .serve_with_incoming(TcpIncoming::from(listener)),
        );
        (collector, address)
    }
}

fn attribute(pairs: &[Pair], key: &str) -> String {
    let pair = pairs.iter().find(|pair| pair.key == key);
    let pair = pair.unwrap_or_else(|| panic!("{key} is not in {pairs:?}"));
    match pair.value.clone().unwrap().value.unwrap() {
        Any::StringValue(text) => text,
        Any::IntValue(number) => number.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_request_and_its_call_reach_a_collector() {
    let (collector, address) = Collector::serve().await;
    let mut settings = Settings::default();
    settings.node.id = 7;
    settings.node.cluster_id = "test".into();
    settings.telemetry.otlp_endpoint = format!("http://{address}");
    let traces = Traces::build(&settings).unwrap();

    let mut headers = HeaderMap::new();
    headers.insert(TRACEPARENT, PARENT.parse().unwrap());
    headers.append(TRACESTATE, "one=1".parse().unwrap());
    headers.append(TRACESTATE, "two=2".parse().unwrap());
    let request = traces.serve(BRIDGE, "ExecuteTool", &headers);
    request.set(keys::CORRELATION_ID, || "c-1");
    let current = request
        .run(async { Context::map_current(TraceContext::child_context) })
        .await;
    assert_eq!(Some(&current), request.child_context().as_ref());
    assert_eq!(current.state, "one=1,two=2");
    let call = traces.start("call", SpanKind::Client, &current);
    call.end(Code::NotFound);
    request.end(Code::NotFound);
    drop(traces.serve(BRIDGE, "Ping", &HeaderMap::new()));
    let unsampled = PARENT.replace("31-01", "31-00");
    headers.insert(TRACEPARENT, unsampled.parse().unwrap());
    traces.serve(BRIDGE, "Heartbeat", &headers).end(Code::Ok);
    traces.stop().await;

    let exports = collector.0.lock().unwrap().clone();
    let resource = exports[0].resource_spans[0].resource.clone().unwrap();
    assert_eq!(attribute(&resource.attributes, "service.name"), "snakepit");
    assert_eq!(attribute(&resource.attributes, "service.instance.id"), "7");
    let spans: Vec<_> = exports
        .into_iter()
        .flat_map(|request| request.resource_spans)
        .flat_map(|resource| resource.scope_spans)
        .flat_map(|scope| scope.spans)
        .collect();
    let names: Vec<_> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(
        names,
        ["call", "BridgeService/ExecuteTool", "BridgeService/Ping"]
    );
    let [call, request, ping] = &spans[..] else {
        unreachable!()
    };

    let parent = context_of(PARENT).span().span_context().clone();
    assert_eq!(request.trace_id, parent.trace_id().to_bytes());
    assert_eq!(request.parent_span_id, parent.span_id().to_bytes());
    assert_eq!(
        (&call.trace_id, &call.parent_span_id),
        (&request.trace_id, &request.span_id)
    );
    assert_eq!(
        (request.trace_state.as_str(), call.trace_state.as_str()),
        ("one=1,two=2", "one=1,two=2")
    );
    assert_ne!(ping.trace_id, request.trace_id);
    for (key, value) in [
        (keys::METHOD, "ExecuteTool"),
        (keys::CORRELATION_ID, "c-1"),
        (keys::NODE_ID, "7"),
        (keys::CODE, "5"),
    ] {
        assert_eq!(attribute(&request.attributes, key), value);
    }
    // NOT_FOUND is the caller's error, so only the client span is marked as failed.
    assert_eq!(request.status.clone().unwrap_or_default().code, 0);
    assert_eq!(call.status.clone().unwrap_or_default().code, 2);
    assert_eq!(attribute(&ping.attributes, keys::CODE), "1");
}

#[tokio::test]
async fn an_unreachable_collector_does_not_delay_the_stop() {
    let mut settings = Settings::default();
    settings.telemetry.otlp_endpoint = "http://127.0.0.1:9".into();
    settings.telemetry.otlp_timeout_ms = 300;
    let traces = Traces::build(&settings).unwrap();
    traces
        .serve(BRIDGE, "Ping", &HeaderMap::new())
        .end(Code::Ok);
    let start = std::time::Instant::now();
    traces.stop().await;
    assert!(start.elapsed() < Duration::from_secs(5));
}
