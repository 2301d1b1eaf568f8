//! The context of a request: who sent it, how fresh the data must be, and how long it may take.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use snakepit_machine::{Origin, Principal};
use snakepit_pool::CallContext;
use snakepit_proto::values::Arrays;
use snakepit_raft::Consistency;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::options::{RequestOptions, VerifiedUser};
use super::principal;
use crate::failure::Failure;
use crate::messages::decryptor::Decryptor;
use crate::messages::shown::ShownVariables;
use crate::replica::Replica;
use crate::shares::Share;
use crate::telemetry::correlation::CorrelationId;
use crate::telemetry::lost_updates;
use crate::telemetry::trace::TraceContext;

/// Everything about a request except its message.
#[derive(Debug)]
pub struct RequestContext {
    /// Name of the gRPC method.
    pub name: &'static str,
    /// Who sent the request, and through which tool call.
    pub origin: Arc<Origin>,
    /// The user who sent the request, if the node has verified one.
    pub user: Option<Arc<VerifiedUser>>,
    /// How fresh the data must be.
    pub consistency: Consistency,
    /// Whether the caller specified the consistency.
    pub has_consistency: bool,
    /// The format in which the caller receives embeddings and tensors.
    pub arrays: Arrays,
    /// When the request ends, shortly before the caller stops waiting.
    pub deadline: Instant,
    /// The time limit that the caller gave. Tool calls may exceed `request_timeout_ms`.
    pub time_limit: Option<Duration>,
    /// Id of a tool call, so that a retry gets the response to the first attempt; may be empty.
    pub idempotency_key: String,
    /// Whether a call may only wait for the job that an earlier attempt has submitted.
    pub(crate) resumes_job: bool,
    /// Connects everything that belongs to the same piece of work. Empty if the caller sent none and calls no tool.
    pub(crate) correlation_id: CorrelationId,
    /// The trace context for all work on this request: the span of this node if it records spans, otherwise that of the
    /// caller. Empty if there is no trace.
    pub trace: TraceContext,
    /// The tool call that sent the request, if any.
    pub call: Option<CallContext>,
    /// The token that names this call until it ends; may be empty.
    pub(crate) call_token: String,
    /// The caller's session for jobs without one, once this request about jobs may use it.
    pub(crate) own_jobs: OnceLock<String>,
    /// Whether a job may use other sessions than that of its call. Then `user` is that of the job, and limits them.
    pub(crate) has_all_sessions: bool,
    /// Whether a read extends the life of its session.
    pub(crate) is_use: bool,
    /// Whether it came over HTTP or MCP, whose callers read results as plain JSON.
    pub(crate) reads_json: bool,
    /// The variables in the response, if a tool call sent the request and its journal lists them.
    pub(crate) shown: Option<ShownVariables>,
    /// Decrypts sealed values.
    pub(crate) decryptor: Decryptor,
    /// Maximum size of a list that is sent as one value, in bytes.
    pub(crate) value_bytes_max: u64,
    /// Maximum size of a response, in bytes.
    pub(crate) message_bytes_max: usize,
    /// Held until the request ends, because the number of requests is limited. `None` for requests that this node serves
    /// in any state, and for those of this node and of running tool calls: without them, work that has a permit could
    /// not end.
    pub(crate) permit: Option<RequestPermit>,
    /// Cancelled when the command has its place in the queue of proposals, if another one waits to follow it.
    pub(crate) queued: Option<CancellationToken>,
}

/// A permit for one request, shared by the tasks that work on it.
pub(crate) type RequestPermit = Arc<Share>;

impl Replica {
    /// The context of a request. It holds a permit, unless a tool call sent the request.
    pub(crate) fn context(&self, options: RequestOptions) -> Result<RequestContext, Failure> {
        self.check_in_service()?;
        let wants_all_sessions = options.wants_all_sessions;
        let mut context = self.context_in_any_state(options);
        if wants_all_sessions {
            context.user = self.user_of_job(&context.origin.call_id)?.map(Arc::new);
        }
        if context.call.is_none() {
            let Some(permit) = self.request_permits.take(context.user_name()) else {
                let message = format!(
                    "this node already serves {} requests, the limit concurrent_requests_max; hint: back off and retry",
                    self.settings.limits.concurrent_requests_max
                );
                return Err(Failure::Exhausted(message, Some("concurrent_requests_max")));
            };
            context.permit = Some(Arc::new(permit));
        }
        Ok(context)
    }

    /// A permit for a watch, or for another request that mostly waits.
    pub(crate) fn watch_permit(&self, context: &RequestContext) -> Result<Share, Failure> {
        self.watch_permits.take(context.user_name()).ok_or_else(|| {
            let message = format!(
                "this node has too many watches, watches_max is {}; hint: watch on another node, or raise the limit",
                self.settings.limits.watches_max
            );
            Failure::Exhausted(message, Some("watches_max"))
        })
    }

    /// The context of a request that this node serves even if it is overloaded or out of service.
    pub(crate) fn context_in_any_state(&self, mut options: RequestOptions) -> RequestContext {
        let principal = principal::of_request(&options, self.user.as_deref());
        let call = options.call.clone().unwrap_or_default();
        let has_all_sessions =
            options.wants_all_sessions && snakepit_machine::attempt_of(&call.call_id).is_some();
        if has_all_sessions && let Some(call) = &mut options.call {
            // Lost updates are found by the names of variables, which works only within one session.
            call.reads = None;
        }
        let origin = Origin {
            request_id: options.request_id,
            is_repeat: options.is_repeat,
            principal,
            call_id: call.call_id,
            tool: call.tool,
            worker: (*call.label).to_owned(),
            node: self.id(),
            optimization_id: options.optimization_id,
        };
        let limit = Duration::from_millis(self.settings.limits.request_timeout_ms);
        RequestContext {
            name: "",
            origin: Arc::new(origin),
            user: options.user,
            consistency: options.consistency.unwrap_or_default(),
            has_consistency: options.consistency.is_some(),
            arrays: options.arrays,
            deadline: Instant::now() + options.time_limit.unwrap_or(limit).min(limit),
            time_limit: options.time_limit,
            idempotency_key: options.idempotency_key,
            resumes_job: options.resumes_job,
            correlation_id: CorrelationId::new(options.correlation_id),
            trace: options.trace,
            shown: options.call.as_ref().and_then(ShownVariables::to),
            call: options.call,
            call_token: options.call_token,
            own_jobs: OnceLock::new(),
            has_all_sessions,
            is_use: !options.is_no_use,
            reads_json: false,
            message_bytes_max: self.settings.limits.message_bytes_max,
            decryptor: self.sealer().decryptor(),
            value_bytes_max: self.settings.limits.value_bytes_max,
            permit: None,
            queued: None,
        }
    }

    /// The context of a request that this node makes itself, in the name of a principal.
    pub(crate) fn internal_context(
        &self,
        principal: &Principal,
    ) -> Result<RequestContext, Failure> {
        self.check_in_service()?;
        let mut context = self.context_in_any_state(RequestOptions::default());
        let origin = Arc::make_mut(&mut context.origin);
        origin.principal = principal::of_call(principal, self.user.as_deref());
        Ok(context)
    }
}

impl RequestContext {
    /// The name of the verified user; empty if there is none.
    pub(crate) fn user_name(&self) -> &str {
        self.user.as_ref().map_or("", |user| &user.name)
    }

    /// Like [`Reads::note_writes`](snakepit_pool::Reads::note_writes), if a tool call sent the request.
    pub(crate) fn note_writes(&self, version_of: impl Fn(&str) -> Option<u64>) -> Vec<String> {
        let reads = self.call.as_ref().and_then(|call| call.reads.as_ref());
        reads.map_or_else(Vec::new, |reads| reads.note_writes(version_of))
    }

    /// Like [`Self::note_writes`], and report the variables whose changes by others may be lost.
    pub(crate) fn report_writes(&self, version_of: impl Fn(&str) -> Option<u64>) {
        for name in self.note_writes(version_of) {
            lost_updates::report(&self.origin.tool, &name);
        }
    }

    /// Fails if the user may not use a session, or if a tool uses a session other than that of its call. Data that
    /// belongs to no session is allowed.
    pub(crate) fn check_session(&self, session_id: &str) -> Result<(), Failure> {
        if self.own_jobs.get().is_some_and(|own| own == session_id) {
            return Ok(());
        }
        if let Some(user) = &self.user
            && !user.may_use(session_id)
        {
            let hint = match user.is_of_other_user(session_id) {
                true => {
                    "it holds another user's jobs, so submit shared jobs to an ordinary session"
                        .into()
                }
                false => format!("its sessions are {}", user.sessions.join(", ")),
            };
            return Err(Failure::denied(format!(
                "user {} may not use session {session_id:?}; hint: {hint}",
                user.name
            )));
        }
        match &self.call {
            _ if self.has_all_sessions => Ok(()),
            Some(call) if !session_id.is_empty() && session_id != call.session_id => {
                Err(Failure::denied(format!(
                    "tool {} was called with session {:?} and cannot use session {session_id:?}; hint: call it with that session, or connect to a node as a client",
                    call.tool, call.session_id
                )))
            }
            _ => Ok(()),
        }
    }
}
