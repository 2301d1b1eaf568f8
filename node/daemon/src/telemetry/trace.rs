//! Request spans, exported over OTLP to the collector at `telemetry.otlp_endpoint`. Without one, spans are no-ops.
//!
//! Trace context is propagated between tasks, nodes and workers as W3C headers; see [`TraceContext`].

use std::collections::HashMap;
use std::str::FromStr as _;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context as _;
use hyper::HeaderMap;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{
    FutureExt as _, SpanBuilder, Status, TraceContextExt as _, TraceState, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider,
};
use snakepit_config::Settings;
use tonic::Code;

use crate::tasks;

pub use opentelemetry::trace::SpanKind;

/// The W3C header with the trace id and parent span. Tool calls also carry it in their metadata.
pub const TRACEPARENT: &str = "traceparent";
/// The W3C header with vendor-specific data. Tool calls also carry it in their metadata.
pub const TRACESTATE: &str = "tracestate";
/// The length of a version 0 `traceparent`. Later versions may append fields.
const TRACEPARENT_BYTES_MIN: usize = 55;
/// The longest `tracestate` that is propagated. W3C requires no more than this.
const TRACESTATE_BYTES_MAX: usize = 512;
/// When a `tracestate` is truncated, entries longer than this go first.
const TRACESTATE_ENTRY_BYTES: usize = 128;

/// A trace context, as W3C header values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext {
    /// The `traceparent` header; empty if there is no trace.
    pub parent: String,
    /// The `tracestate` header; may be empty.
    pub state: String,
}

impl TraceContext {
    /// Extracts the context from a request's headers. It is empty if `traceparent` is missing or invalid. An invalid
    /// `tracestate` is ignored.
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let header = |name| {
            let values = headers.get_all(name).iter();
            let values: Vec<_> = values.filter_map(|value| value.to_str().ok()).collect();
            values.join(",")
        };
        let parent = header(TRACEPARENT);
        if parent.len() < TRACEPARENT_BYTES_MIN {
            return Self::default();
        }
        let mut state = shorten_state(header(TRACESTATE));
        if TraceState::from_str(&state).is_err() {
            state.clear();
        }
        let context = Self { parent, state };
        if context.to_context().has_active_span() {
            context
        } else {
            Self::default()
        }
    }

    /// The context for children of the span in `context`. Empty if there is no span.
    fn child_context(context: &Context) -> Self {
        let mut headers = HashMap::new();
        TraceContextPropagator::new().inject_context(context, &mut headers);
        Self {
            parent: headers.remove(TRACEPARENT).unwrap_or_default(),
            state: headers.remove(TRACESTATE).unwrap_or_default(),
        }
    }

    fn to_context(&self) -> Context {
        let headers = HashMap::from([
            (TRACEPARENT.to_owned(), self.parent.clone()),
            (TRACESTATE.to_owned(), self.state.clone()),
        ]);
        TraceContextPropagator::new().extract_with_context(&Context::new(), &headers)
    }
}

/// Drops whole entries from a `tracestate` until it fits: long ones first, then from the end, as W3C specifies.
fn shorten_state(state: String) -> String {
    let mut excess = state.len().saturating_sub(TRACESTATE_BYTES_MAX);
    if excess == 0 {
        return state;
    }
    let mut entries: Vec<&str> = state.split(',').rev().collect();
    for min_removed_bytes in [TRACESTATE_ENTRY_BYTES + 1, 0] {
        entries.retain(|entry| {
            let is_removed = excess > 0 && entry.len() >= min_removed_bytes;
            if is_removed {
                excess = excess.saturating_sub(entry.len() + 1);
            }
            !is_removed
        });
    }
    entries.reverse();
    entries.join(",")
}

/// Span attribute keys.
pub mod keys {
    /// The id that ties together all requests and calls for one piece of work, across nodes.
    pub const CORRELATION_ID: &str = "snakepit.correlation_id";
    /// The request's session.
    pub const SESSION_ID: &str = "snakepit.session_id";
    /// The name of the tool.
    pub const TOOL: &str = "snakepit.tool";
    /// The id of the tool call.
    pub const CALL_ID: &str = "snakepit.call_id";
    /// The job that the call is an attempt of.
    pub const JOB_ID: &str = "snakepit.job_id";
    /// The type of the exception that a tool raised.
    pub const ERROR_TYPE: &str = "error.type";
    /// The node that created the span.
    pub const NODE_ID: &str = "snakepit.node_id";
    /// The worker that runs a call.
    pub const WORKER_ID: &str = "snakepit.worker_id";
    /// The gRPC method.
    pub const METHOD: &str = "rpc.method";
    /// The gRPC status code as a number, set when the span ends.
    pub const CODE: &str = "rpc.grpc.status_code";
}

/// The process's tracer, if tracing is enabled.
static TRACES: OnceLock<Traces> = OnceLock::new();

/// Creates and exports spans. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    node_id: i64,
    timeout: Duration,
}

/// Enables tracing if a collector is configured. Call this once, inside the Tokio runtime, and call [`Traces::stop`] on
/// shutdown to flush the last spans. Fails if the endpoint is invalid.
pub fn init_traces(settings: &Settings) -> anyhow::Result<Option<Traces>> {
    if settings.telemetry.otlp_endpoint.is_empty() {
        return Ok(None);
    }
    let traces = Traces::build(settings)?;
    if TRACES.set(traces.clone()).is_err() {
        anyhow::bail!("traces are already set up in this process");
    }
    Ok(Some(traces))
}

impl Traces {
    /// Creates a tracer without installing it globally. Call this inside the Tokio runtime.
    pub fn build(settings: &Settings) -> anyhow::Result<Self> {
        let telemetry = &settings.telemetry;
        let timeout = Duration::from_millis(telemetry.otlp_timeout_ms);
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(&telemetry.otlp_endpoint)
            .with_timeout(timeout)
            .build()
            .context(format!(
                "cannot send spans to telemetry.otlp_endpoint {:?}; hint: write http://127.0.0.1:4317",
                telemetry.otlp_endpoint
            ))?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(telemetry.otlp_queue_max)
            .build();
        let node_id = i64::try_from(settings.node.id).unwrap_or(i64::MAX);
        let resource = Resource::builder()
            .with_service_name(telemetry.service_name.clone())
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", settings.node.id.to_string()),
                KeyValue::new("snakepit.cluster_id", settings.node.cluster_id.clone()),
                KeyValue::new(keys::NODE_ID, node_id),
            ])
            .build();
        let ratio = telemetry.sample_percent as f64 / 100.0;
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio)));
        let processor = BatchSpanProcessor::builder(exporter).with_batch_config(batches);
        let provider = SdkTracerProvider::builder()
            .with_span_processor(processor.build())
            .with_sampler(sampler)
            .with_resource(resource)
            .build();
        Ok(Self {
            tracer: provider.tracer("snakepit"),
            provider,
            node_id,
            timeout,
        })
    }

    /// Flushes the remaining spans and stops tracing. Takes at most `telemetry.otlp_timeout_ms`.
    pub async fn stop(self) {
        let (provider, timeout) = (self.provider, self.timeout);
        let result = tasks::spawn_blocking(move || provider.shutdown_with_timeout(timeout)).await;
        if let Ok(Err(error)) = result {
            tracing::warn!(%error, "cannot send the last spans; hint: check the collector at telemetry.otlp_endpoint");
        }
    }

    /// Like [`RequestSpan::serve`], but with this tracer.
    pub fn serve(
        &self,
        service: &'static str,
        call: &'static str,
        headers: &HeaderMap,
    ) -> RequestSpan {
        let attributes = vec![
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service),
            KeyValue::new(keys::METHOD, call),
        ];
        let (_, short_name) = service.rsplit_once('.').unwrap_or(("", service));
        let (name, parent) = (
            format!("{short_name}/{call}"),
            TraceContext::from_headers(headers),
        );
        self.span(name, SpanKind::Server, &parent, attributes)
    }

    /// Like [`RequestSpan::start`], but with this tracer.
    pub fn start(&self, name: &'static str, kind: SpanKind, parent: &TraceContext) -> RequestSpan {
        self.span(name.to_owned(), kind, parent, Vec::new())
    }

    fn span(
        &self,
        name: String,
        kind: SpanKind,
        parent: &TraceContext,
        mut attributes: Vec<KeyValue>,
    ) -> RequestSpan {
        attributes.push(KeyValue::new(keys::NODE_ID, self.node_id));
        let context = parent.to_context();
        let builder = SpanBuilder::from_name(name)
            .with_kind(kind.clone())
            .with_attributes(attributes);
        let span = self.tracer.build_with_context(builder, &context);
        RequestSpan(Some(ActiveSpan {
            context: context.with_span(span),
            is_server: kind == SpanKind::Server,
        }))
    }
}

/// A running span, or a no-op if tracing is off. If it is dropped before [`Self::end`], it ends as cancelled.
#[derive(Debug, Default)]
#[must_use = "a span ends when it is dropped"]
pub struct RequestSpan(Option<ActiveSpan>);

#[derive(Debug)]
struct ActiveSpan {
    context: Context,
    is_server: bool,
}

impl RequestSpan {
    /// Starts a request's span, as a child of the span in its headers, if any. It is named `<service>/<call>`, without
    /// the service's package.
    pub fn serve(service: &'static str, call: &'static str, headers: &HeaderMap) -> Self {
        let serve = |traces: &Traces| traces.serve(service, call, headers);
        TRACES.get().map_or_else(Self::default, serve)
    }

    /// Starts a span as a child of `parent`, or a new trace if `parent` is empty.
    pub fn start(name: &'static str, kind: SpanKind, parent: &TraceContext) -> Self {
        TRACES
            .get()
            .map_or_else(Self::default, |traces| traces.start(name, kind, parent))
    }

    /// Sets an attribute (see [`keys`]). The value is only computed if the span is being recorded.
    pub fn set<V: Into<Value>>(&self, key: &'static str, value: impl FnOnce() -> V) {
        if let Some(active) = &self.0 {
            let span = active.context.span();
            if span.is_recording() {
                span.set_attribute(KeyValue::new(key, value()));
            }
        }
    }

    /// The context for this span's children, or `None` if tracing is off.
    pub fn child_context(&self) -> Option<TraceContext> {
        let active = self.0.as_ref()?;
        Some(TraceContext::child_context(&active.context))
    }

    /// Runs a future with this span as the current one, which [`set`] uses.
    pub async fn run<F: Future>(&self, future: F) -> F::Output {
        match &self.0 {
            Some(active) => future.with_context(active.context.clone()).await,
            None => future.await,
        }
    }

    /// Marks the span as failed because its tool raised an exception. Only the type is recorded, since messages may
    /// quote values.
    pub fn set_raised(&self, error_type: &str) {
        if let Some(active) = &self.0 {
            self.set(keys::ERROR_TYPE, || error_type.to_owned());
            let status = Status::error(format!("the tool has raised {error_type}"));
            active.context.span().set_status(status);
        }
    }

    /// Ends the span with a gRPC status code.
    pub fn end(mut self, code: Code) {
        self.finish(code);
    }

    fn finish(&mut self, code: Code) {
        let Some(active) = self.0.take() else { return };
        let span = active.context.span();
        span.set_attribute(KeyValue::new(keys::CODE, i64::from(i32::from(code))));
        if is_error(code, active.is_server) {
            span.set_status(Status::error(code.description()));
        }
        span.end();
    }
}

impl Drop for RequestSpan {
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}

/// Whether a status code marks the span as failed. Under OpenTelemetry's gRPC conventions, a server span only fails on
/// errors that are the server's fault, while other spans fail on any error.
fn is_error(code: Code, is_server: bool) -> bool {
    let is_server_error = matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    );
    code != Code::Ok && (is_server_error || !is_server)
}

/// Sets an attribute on the current span (see [`keys`]). The value is only computed if there is one.
pub fn set<V: Into<Value>>(key: &'static str, value: impl FnOnce() -> V) {
    if TRACES.get().is_some() {
        Context::map_current(|context| {
            if context.has_active_span() {
                context.span().set_attribute(KeyValue::new(key, value()));
            }
        });
    }
}

#[cfg(test)]
mod tests;
