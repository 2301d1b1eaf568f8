//! A collector for the spans that nodes send with OTLP over gRPC.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// The parts of a span that tests need. Ids are hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// Id of its trace.
    pub trace: String,
    /// Id of the span.
    pub id: String,
    /// Id of the parent span; empty if it has none.
    pub parent: String,
    /// The name, such as `BridgeService/ExecuteTool`.
    pub name: String,
    /// The `tracestate`.
    pub state: String,
    /// Id of the node that sent it.
    pub node: i64,
    /// Id of its job; empty if it has none.
    pub job: String,
    /// The message of its error status; empty if it has none.
    pub error: String,
}

/// Stores all spans that it receives. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Collector(Arc<Mutex<Vec<Span>>>);

impl Collector {
    /// Start a collector on a free port. It runs until the runtime ends.
    pub async fn serve() -> (Self, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port of the loopback address is free");
        let address = listener.local_addr().expect("it is bound");
        let collector = Self::default();
        let service = TraceServiceServer::new(collector.clone());
        let server = Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        (collector, address)
    }

    /// The spans of a trace that have been received so far.
    pub fn trace(&self, trace: &str) -> Vec<Span> {
        let spans = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let spans = spans.iter().filter(|span| span.trace == trace);
        spans.cloned().collect()
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let resources = request.into_inner().resource_spans.into_iter();
        let scopes = resources.flat_map(|resource| resource.scope_spans);
        let spans = scopes.flat_map(|scope| scope.spans).map(span);
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .extend(spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn span(span: v1::Span) -> Span {
    let attribute = |key: &str| {
        let pair = span.attributes.iter().find(|pair| pair.key == key)?;
        pair.value.as_ref()?.value.as_ref()
    };
    let job = match attribute("snakepit.job_id") {
        Some(Value::StringValue(id)) => id.clone(),
        _ => String::new(),
    };
    let node = match attribute("snakepit.node_id") {
        Some(Value::IntValue(number)) => *number,
        _ => 0,
    };
    Span {
        trace: hex(&span.trace_id),
        id: hex(&span.span_id),
        parent: hex(&span.parent_span_id),
        name: span.name,
        state: span.trace_state,
        node,
        job,
        error: span.status.unwrap_or_default().message,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
