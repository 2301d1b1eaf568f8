//! Spans of requests, sent over OTLP to the collector at `telemetry.otlp_endpoint`. If there is none, spans are no-ops.
//!
//! The context of a trace is passed on as W3C text headers, between tasks, nodes and workers: see [`TraceContext`].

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

pub use opentelemetry::trace::SpanKind;

/// The header with the trace and its current span. Tool calls also have it in their metadata.
pub const TRACEPARENT: &str = "traceparent";
/// The header with data of tracing vendors. Tool calls also have it in their metadata.
pub const TRACESTATE: &str = "tracestate";
/// Length of a `traceparent` of version 0, in bytes. Later versions may add parts.
const TRACEPARENT_BYTES_MIN: usize = 55;
/// Maximum length of a `tracestate` that is passed on, in bytes. W3C requires no more.
const TRACESTATE_BYTES_MAX: usize = 512;
/// Longer entries of a `tracestate`, in bytes, are removed first.
const TRACESTATE_ENTRY_BYTES: usize = 128;

/// The context of a trace, as text headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext {
    /// The `traceparent` header; empty if there is no trace.
    pub parent: String,
    /// The `tracestate` header; may be empty.
    pub state: String,
}

impl TraceContext {
    /// The context in the headers of a request. It is empty if `traceparent` is missing or invalid. An invalid
    /// `tracestate` is ignored.
    pub fn of(headers: &HeaderMap) -> Self {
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

    /// The context for children of the span in `context`. It is empty if there is none.
    fn below(context: &Context) -> Self {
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

/// Removes whole entries from a `tracestate` until it is short enough: long ones first, then from the end, as W3C says.
fn shorten_state(state: String) -> String {
    let mut excess = state.len().saturating_sub(TRACESTATE_BYTES_MAX);
    if excess == 0 {
        return state;
    }
    let mut entries: Vec<&str> = state.split(',').rev().collect();
    for removed_from in [TRACESTATE_ENTRY_BYTES + 1, 0] {
        entries.retain(|entry| {
            let is_removed = excess > 0 && entry.len() >= removed_from;
            if is_removed {
                excess = excess.saturating_sub(entry.len() + 1);
            }
            !is_removed
        });
    }
    entries.reverse();
    entries.join(",")
}

/// Attributes of spans.
pub mod keys {
    /// Id that connects all requests and calls of one task, on all nodes.
    pub const CORRELATION_ID: &str = "snakepit.correlation_id";
    /// The session of the request.
    pub const SESSION_ID: &str = "snakepit.session_id";
    /// The name of the called tool.
    pub const TOOL: &str = "snakepit.tool";
    /// The id of the tool call.
    pub const CALL_ID: &str = "snakepit.call_id";
    /// The job of which the call is an attempt.
    pub const JOB_ID: &str = "snakepit.job_id";
    /// The type of the exception that a tool has raised.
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

/// The traces of the process, if they are turned on.
static TRACES: OnceLock<Traces> = OnceLock::new();

/// Creates spans and sends them; cheap to clone.
#[derive(Clone, Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    node_id: i64,
    timeout: Duration,
}

/// Turn on the traces of this process, if the settings name a collector. Call this once, in the Tokio runtime. Call
/// [`Traces::stop`] at the end, or the last spans are lost.
///
/// # Errors
///
/// The endpoint is invalid, or traces are already set up.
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
    /// Create traces without turning them on for the whole process, for tests. Call this in the Tokio runtime.
    ///
    /// # Errors
    ///
    /// The endpoint is invalid.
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
        let provider = SdkTracerProvider::builder()
            .with_span_processor(
                BatchSpanProcessor::builder(exporter)
                    .with_batch_config(batches)
                    .build(),
            )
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

    /// Send the remaining spans, and create no more. Takes at most `telemetry.otlp_timeout_ms`.
    pub async fn stop(self) {
        let (provider, timeout) = (self.provider, self.timeout);
        let result =
            tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(timeout)).await;
        if let Ok(Err(error)) = result {
            tracing::warn!(%error, "cannot send the last spans; hint: check the collector at telemetry.otlp_endpoint");
        }
    }

    /// Like [`RequestSpan::serve`], but for these traces.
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
        self.span(
            format!("{short_name}/{call}"),
            SpanKind::Server,
            &TraceContext::of(headers),
            attributes,
        )
    }

    /// Like [`RequestSpan::start`], but for these traces.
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

/// A running span, or a no-op if traces are off. A span that is dropped before [`Self::end`] ends as cancelled.
#[derive(Debug, Default)]
#[must_use = "a span ends when it is dropped"]
pub struct RequestSpan(Option<ActiveSpan>);

#[derive(Debug)]
struct ActiveSpan {
    context: Context,
    is_server: bool,
}

impl RequestSpan {
    /// Start the span of a request, as a child of the span in the headers, if there is one. Its name is
    /// `<service>/<call>`, without the package of the service.
    pub fn serve(service: &'static str, call: &'static str, headers: &HeaderMap) -> Self {
        let serve = |traces: &Traces| traces.serve(service, call, headers);
        TRACES.get().map_or_else(Self::default, serve)
    }

    /// Start a span as a child of `parent`. If `parent` is empty, the span starts a new trace.
    pub fn start(name: &'static str, kind: SpanKind, parent: &TraceContext) -> Self {
        TRACES
            .get()
            .map_or_else(Self::default, |traces| traces.start(name, kind, parent))
    }

    /// Set an attribute, see [`keys`]. The value is computed only if the span is recorded.
    pub fn set<V: Into<Value>>(&self, key: &'static str, value: impl FnOnce() -> V) {
        if let Some(active) = &self.0 {
            let span = active.context.span();
            if span.is_recording() {
                span.set_attribute(KeyValue::new(key, value()));
            }
        }
    }

    /// The context for children of this span; `None` if traces are off.
    pub fn below(&self) -> Option<TraceContext> {
        let active = self.0.as_ref()?;
        Some(TraceContext::below(&active.context))
    }

    /// Run a future with this span as the current one, which [`set`] uses.
    pub async fn run<F: Future>(&self, future: F) -> F::Output {
        match &self.0 {
            Some(active) => future.with_context(active.context.clone()).await,
            None => future.await,
        }
    }

    /// Mark the span as failed, because its tool has raised this type of exception. Messages may quote values.
    pub fn set_raised(&self, error_type: &str) {
        if let Some(active) = &self.0 {
            self.set(keys::ERROR_TYPE, || error_type.to_owned());
            let status = Status::error(format!("the tool has raised {error_type}"));
            active.context.span().set_status(status);
        }
    }

    /// End the span with a gRPC status code.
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

/// Whether a status code marks the span as an error. For a server, only codes of server errors do, according to
/// OpenTelemetry's conventions for gRPC.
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

/// Set an attribute of the current span, see [`keys`]. The value is computed only if there is a current span.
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
