//! Serves the appends to workflows' journals, which arrive on the workers' streams instead of as requests.
//!
//! An append is treated like an `AppendJournal` request, with the same handler, metrics, span and errors. The gate's checks
//! happen elsewhere: the pool admits only the appends of a worker's running attempts and limits their total size, and this
//! file checks the worker's token and each append's size.
//!
//! An append takes effect once. If it has a request id, the state machine remembers its answer. Otherwise, the journal's
//! length makes a second copy fail, and then shows that the first one has succeeded.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::HeaderMap;
use prost::Message as _;
use snakepit_machine::ID_BYTES_MAX;
use snakepit_pool::{AppendRefusal, AppendService, AppendSink, CallContext, ToolCall};
use snakepit_proto::headers;
use snakepit_proto::session::{AppendJournalRequest, jobs_server};
use snakepit_proto::values::Arrays;
use snakepit_proto::worker::{Append, AppendOutcome};
use snakepit_raft::ProposeError;
use tokio::sync::Mutex;
use tonic::{Code, Status};

use super::serve::InFlight;
use super::{Method, Node, workflows};
use crate::failure::{Failure, check_length};
use crate::gate::StreamToken;
use crate::request::{RequestContext, RequestOptions, ResponseReads, VerifiedUser};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE, TraceContext, keys};

const METHOD: Method = Method::new(jobs_server::SERVICE_NAME, "AppendJournal");

/// Serves the appends of whoever has opened a worker's stream. The node's own workers have no user, token or peer.
#[derive(Default)]
pub(super) struct SenderAppends {
    /// Weak, because the node owns the pools, which own this service.
    pub(super) node: Weak<Node>,
    pub(super) user: Option<Arc<VerifiedUser>>,
    pub(super) token: Option<StreamToken>,
    pub(super) peer: Option<SocketAddr>,
}

impl AppendService for SenderAppends {
    fn open(
        &self,
        call: &ToolCall,
        call_context: CallContext,
        response_bytes_max: usize,
    ) -> Option<Arc<dyn AppendSink>> {
        let node = self.node.upgrade()?;
        let mut context = node.replica.context_without_admission(RequestOptions {
            user: self.user.clone(),
            call: Some(call_context),
            correlation_id: call.correlation_id.clone(),
            arrays: Arrays::Raw,
            ..RequestOptions::default()
        });
        METHOD.label(&mut context, self.peer);
        let metadata = |key| call.request.metadata.get(key).map_or("", String::as_str);
        Some(Arc::new(AttemptAppends {
            response_bytes_max: response_bytes_max.min(context.message_bytes_max),
            node,
            token: self.token.clone(),
            trace: trace_headers(metadata(TRACEPARENT), metadata(TRACESTATE)),
            context: Mutex::new(context),
        }))
    }

    fn refuse(&self, append: &Append, refusal: AppendRefusal) -> AppendOutcome {
        let failure = match refusal {
            AppendRefusal::NoAttempt => Failure::Refused(refusal.to_string()),
            // The worker must resend it, because it may have the end of a step.
            AppendRefusal::TooManyBytes(_) => Failure::Unavailable(refusal.to_string()),
        };
        let status = failure.into_status();
        if let Some(node) = self.node.upgrade() {
            node.activity.record(METHOD, Duration::ZERO, status.code());
        }
        failed(append, &status)
    }
}

/// Serves the appends of one attempt.
struct AttemptAppends {
    node: Arc<Node>,
    token: Option<StreamToken>,
    /// The trace context of the call.
    trace: HeaderMap,
    response_bytes_max: usize,
    /// Shared by all appends. Its lock also makes a resend wait until the earlier copy has its outcome.
    context: Mutex<RequestContext>,
}

impl AppendSink for AttemptAppends {
    fn append(self: Arc<Self>, append: Append) -> BoxFuture<'static, AppendOutcome> {
        Box::pin(async move { self.serve(&append).await })
    }
}

impl AttemptAppends {
    async fn serve(&self, append: &Append) -> AppendOutcome {
        let start = Instant::now();
        let mut context = self.context.lock().await;
        let own_trace = (!append.traceparent.is_empty())
            .then(|| trace_headers(&append.traceparent, &append.tracestate));
        let trace = own_trace.as_ref().unwrap_or(&self.trace);
        let request = InFlight {
            method: METHOD,
            start,
            span: METHOD.start_span(trace),
            correlation_id: context.correlation_id.clone(),
            trail: context.trail.clone(),
            is_from_job: true,
        };
        // Only submits use the trace, and they need a request id.
        if !append.request_id.is_empty() {
            let child = request.span.child_context();
            context.trace = child.unwrap_or_else(|| TraceContext::from_headers(trace));
        }
        let response = {
            let response = pin!(self.commit(&mut context, append));
            request.span.run(response).await
        };
        match response {
            Ok(response) => {
                let correlation_id = || request.correlation_id.get();
                request.span.set(keys::CORRELATION_ID, correlation_id);
                request.end(&self.node, Code::Ok);
                AppendOutcome {
                    number: append.number,
                    response,
                    ..AppendOutcome::default()
                }
            }
            Err(failure) => {
                let status = Box::pin(request.fail(&self.node, failure)).await;
                failed(append, &status)
            }
        }
    }

    /// Commits an append, and returns the encoded response.
    async fn commit(
        &self,
        context: &mut RequestContext,
        append: &Append,
    ) -> Result<Bytes, Failure> {
        let request = self.admit(context, append).await?;
        let new_length = request.length as usize + request.entries.len();
        let is_identified_by_length =
            append.request_id.is_empty() && request.commit.is_none() && !request.entries.is_empty();
        let response = match workflows::append(&self.node, context, request).await {
            Ok((_, response)) => response,
            // Whatever has stopped this copy, an earlier one may have succeeded.
            Err(failure) if append.is_resend && is_identified_by_length => {
                let check = Box::pin(self.node.jobs.has_journal_length(context, new_length));
                return match check.await? {
                    true => Ok(Bytes::new()),
                    false => Err(failure),
                };
            }
            Err(failure) => return Err(failure),
        };
        let (bytes, bytes_max) = (response.encoded_len(), self.response_bytes_max);
        if bytes > bytes_max {
            let message = format!(
                "the response has {bytes} bytes, message_bytes_max allows {bytes_max}; hint: change less at once"
            );
            return Err(Failure::response_too_large(message).mark_partly_done(str::to_owned));
        }
        if let Some(reads) = context.response_reads.take() {
            reads.commit_to_call();
        }
        Ok(response.encode_to_vec().into())
    }

    /// Checks an append, decodes its request, and adapts the context to it.
    async fn admit(
        &self,
        context: &mut RequestContext,
        append: &Append,
    ) -> Result<AppendJournalRequest, Failure> {
        if let Some(token) = &self.token {
            let user = Box::pin(token.user_for_tools()).await;
            context.user = Some(user.map_err(Failure::Remote)?);
        }
        let replica = &self.node.replica;
        replica.check_in_service()?;
        check_length("the request id", &append.request_id, ID_BYTES_MAX)?;
        let (bytes, bytes_max) = (append.request.len(), context.message_bytes_max);
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge(format!(
                "the append has {bytes} bytes, message_bytes_max allows {bytes_max}; hint: send less at once"
            ))
            .into());
        }
        let request = AppendJournalRequest::decode(append.request.clone()).map_err(|error| {
            Failure::Invalid(format!(
                "the append is malformed: {error}; hint: upgrade the worker's package"
            ))
        })?;
        let timeout = Duration::from_millis(replica.settings.limits.request_timeout_ms);
        context.deadline = tokio::time::Instant::now() + timeout;
        let origin = Arc::make_mut(&mut context.origin);
        origin.request_id.clone_from(&append.request_id);
        origin.is_repeat = append.is_resend;
        // Only the response to a commit has variables.
        let call = context.call.as_ref().filter(|_| request.commit.is_some());
        context.response_reads = call.and_then(ResponseReads::for_call);
        Ok(request)
    }
}

fn failed(append: &Append, status: &Status) -> AppendOutcome {
    let trailers: &HeaderMap = status.metadata().as_ref();
    let mut metadata: BTreeMap<_, _> = trailers
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
        .collect();
    // The failure of a resend says nothing about the earlier copies.
    if append.is_resend {
        metadata.insert(headers::DONE.into(), "maybe".into());
    }
    AppendOutcome {
        number: append.number,
        response: Bytes::new(),
        code: status.code().into(),
        message: status.message().to_owned(),
        metadata,
    }
}

/// The headers in which a request would have this trace context.
fn trace_headers(parent: &str, state: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in [(TRACEPARENT, parent), (TRACESTATE, state)] {
        if !value.is_empty()
            && let Ok(value) = value.parse()
        {
            headers.insert(name, value);
        }
    }
    headers
}
