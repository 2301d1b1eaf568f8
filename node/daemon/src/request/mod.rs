//! Describes a request apart from its message: who sent it, what they may access, and when it times out.
//!
//! Every protocol builds the same [`RequestContext`], so the layers above don't know how a request arrived.
//!
//! | Module | Purpose |
//! |---|---|
//! | `options` | Parses the request's headers |
//! | `user` | Authenticated users, and the sessions that they may access |
//! | `roles` | Roles and their permissions |
//! | `principal` | The name that the event log records as the sender |
//! | `trail` | What the node's log records about denials and exports |

mod former_ids;
mod options;
mod principal;
mod roles;
mod trail;
mod user;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use snakepit_keys::KeyStore;
use snakepit_machine::{Origin, Rejection, RejectionKind, attempt_of};
use snakepit_pool::{CallContext, Reads};
use snakepit_proto::values::Arrays;
use snakepit_raft::Consistency;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::former_ids::stored_or_current;
pub(crate) use self::options::{RequestOptions, all_sessions_denial};
pub(crate) use self::principal::{internal_principal, request_principal};
pub(crate) use self::roles::{INVITATION_ROLE, Permission, is_allowed, role_names, roles_with};
pub(crate) use self::trail::Trail;
pub(crate) use self::user::{JOBS_CONFIG, VerifiedUser, has_jobs_config};
use crate::failure::Failure;
use crate::quota::QuotaPermit;
use crate::telemetry::access::{Access, Kind};
use crate::telemetry::correlation::CorrelationId;
use crate::telemetry::trace::TraceContext;
use crate::telemetry::warnings;

/// Who waits for a request. This decides when an unready node gives it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A client, which can retry on another node.
    Client,
    /// A running tool call, and through it a client.
    Call,
    /// The node itself, or a job's attempt, which ends with its lease.
    Background,
}

impl Requester {
    pub(crate) fn of_call(call_id: &str) -> Self {
        match attempt_of(call_id) {
            Some(_) => Self::Background,
            None => Self::Call,
        }
    }
}

/// Everything about a request except its message.
#[derive(Debug)]
pub struct RequestContext {
    /// The name of the gRPC method.
    pub name: &'static str,
    /// Who sent the request, and through which tool call.
    pub origin: Arc<Origin>,
    /// The user who sent the request, if the node has verified one.
    pub user: Option<Arc<VerifiedUser>>,
    /// `None` unless a client or a tool sent the request.
    pub(crate) trail: Option<Arc<Trail>>,
    /// How fresh the data must be.
    pub consistency: Consistency,
    /// Whether the caller specified the consistency.
    pub has_consistency: bool,
    /// The format in which the caller receives embeddings and tensors.
    pub arrays: Arrays,
    /// The request's deadline, which is slightly earlier than the caller's.
    pub deadline: Instant,
    /// The caller's timeout. For tool calls, it may exceed `request_timeout_ms`.
    pub timeout: Option<Duration>,
    /// Identifies a tool call, so that a retry gets the first attempt's response. May be empty.
    pub idempotency_key: String,
    /// Whether a call may only wait for a job that an earlier attempt submitted, and must not submit one.
    pub(crate) resumes_job: bool,
    /// Whether the caller says that it is part of a job without safe defaults. Such a job's own clients have no call
    /// token.
    pub(crate) has_earlier_defaults: bool,
    /// Correlates related requests. Empty if the caller sent none and isn't calling a tool.
    pub(crate) correlation_id: CorrelationId,
    /// The parent for this request's spans: this node's own span if it records traces, and otherwise the caller's.
    /// Empty if there is no trace.
    pub trace: TraceContext,
    /// The tool call that sent the request, if any.
    pub call: Option<CallContext>,
    /// The token that identifies that call while it runs. May be empty.
    pub(crate) call_token: String,
    /// The caller's jobs session, set once this request has been granted access to it.
    pub(crate) granted_jobs_session: OnceLock<String>,
    /// Whether a job may access sessions besides its own. If so, `user` is the job's user, whose restrictions apply.
    pub(crate) has_all_sessions: bool,
    /// Whether a read extends its session's TTL.
    pub(crate) refreshes_ttl: bool,
    /// Whether the request came over HTTP or MCP, whose callers read results as plain JSON.
    pub(crate) reads_json: bool,
    /// Tracks the variables in the response, if the sender is a tool call whose reads are journaled.
    pub(crate) response_reads: Option<ResponseReads>,
    /// The keys for decrypting sealed values.
    pub(crate) keys: Arc<KeyStore>,
    /// Maximum size of a list that is sent as one value, in bytes.
    pub(crate) value_bytes_max: u64,
    /// Maximum size of a response, in bytes.
    pub(crate) message_bytes_max: usize,
    /// Counts the request against the concurrency limit. `None` for requests that skip admission. Also `None` for
    /// requests from this node or from a running tool, because work that already holds a permit depends on them to
    /// finish.
    pub(crate) permit: Option<RequestPermit>,
    pub(crate) requester: Requester,
    /// Signalled once the command is in the proposal queue, so that the next command of a pipeline can follow it.
    pub(crate) queued: Option<CancellationToken>,
}

/// A permit for one request, shared by the tasks that work on it.
pub(crate) type RequestPermit = Arc<QuotaPermit>;

impl RequestContext {
    /// Returns the verified user's name, or an empty string.
    pub(crate) fn user_name(&self) -> &str {
        self.user.as_ref().map_or("", |user| &user.name)
    }

    /// Whether the sender is an auditor, or a client that needs no token.
    pub(crate) fn may_read_log(&self) -> bool {
        let is_auditor = |user: &VerifiedUser| user.can(Permission::Audit);
        self.call.is_none() && self.user.as_deref().is_none_or(is_auditor)
    }

    /// Records an export in the node's log, or a denial that doesn't fail the request as a whole.
    pub(crate) fn record_access(&self, kind: Kind, session_id: &str, detail: &str) {
        let mut access = Access::by(&self.origin.principal, self.name, session_id);
        access.peer = self.trail.as_ref().and_then(|trail| trail.peer);
        access.record(kind, detail);
    }

    /// Records the denial of an atomic tool's commit. The node proposes that itself, so no request fails with it.
    pub(crate) fn record_commit_denial(&self, session_id: &str, rejection: &Rejection) {
        if rejection.kind == RejectionKind::Denied
            && self.trail.is_none()
            && !self.origin.call_id.is_empty()
        {
            Access::by(&self.origin.principal, "Commit", session_id)
                .record(Kind::Denial, &rejection.message);
        }
    }

    /// Like [`Reads::note_writes`](snakepit_pool::Reads::note_writes), if a tool call sent the request.
    pub(crate) fn note_writes(&self, version_of: impl Fn(&str) -> Option<u64>) -> Vec<String> {
        let reads = self.call.as_ref().and_then(|call| call.reads.as_ref());
        reads.map_or_else(Vec::new, |reads| reads.note_writes(version_of))
    }

    /// Like [`Self::note_writes`], but also reports each variable as a possible lost update.
    pub(crate) fn report_writes(&self, version_of: impl Fn(&str) -> Option<u64>) {
        for name in self.note_writes(version_of) {
            warnings::report_lost_update(&self.origin.tool, &name);
        }
    }

    /// Fails if the user may not access a session, or if a tool accesses a session other than its call's. An empty id,
    /// for data outside any session, is always allowed.
    pub(crate) fn check_session(&self, session_id: &str) -> Result<(), Failure> {
        if let Some(trail) = self.trail.as_ref().filter(|_| !session_id.is_empty()) {
            trail.session.get_or_init(|| session_id.to_owned());
        }
        if self
            .granted_jobs_session
            .get()
            .is_some_and(|granted_id| granted_id == session_id)
        {
            return Ok(());
        }
        if let Some(user) = &self.user
            && !user.may_use(session_id)
        {
            let worker = user.worker.as_ref();
            let user = worker.filter(|it| !it.may_use(session_id)).unwrap_or(user);
            let hint = match user.is_other_users_jobs_session(session_id) {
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

    /// Fails if the sender is a tool. While waiting, it would hold a worker and a serial slot that the job may need.
    pub(crate) fn check_may_wait(&self) -> Result<(), Failure> {
        match &self.call {
            None => Ok(()),
            Some(call) => Err(Failure::Refused(format!(
                "tool {} cannot wait for a job, because that could deadlock; hint: submit the job, then submit the next step with when_ended; in a workflow's function, use session.submit(…).result()",
                call.tool
            ))),
        }
    }
}

/// The variables in one response to a tool, which the call journal records as reads. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct ResponseReads {
    in_response: Arc<Reads>,
    read_by_call: Arc<Reads>,
}

impl ResponseReads {
    /// Returns `None` if the call's reads aren't journaled.
    pub(crate) fn for_call(call: &CallContext) -> Option<Self> {
        let read_by_call = call.reads.clone()?;
        Some(Self {
            in_response: Arc::default(),
            read_by_call,
        })
    }

    /// Records that the response contains this version of a variable.
    pub(crate) fn note(&self, session_id: &str, name: &str, version: u64) {
        self.in_response.note(session_id, name, version);
    }

    /// Adds the variables to the call's reads. Only a complete response counts, because the tool sees no other.
    pub(crate) fn commit_to_call(&self) {
        self.read_by_call.add(self.in_response.snapshot());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_responses_count_as_read() {
        let reads = Arc::new(Reads::default());
        let call = CallContext {
            reads: Some(reads.clone()),
            ..CallContext::default()
        };
        let response = ResponseReads::for_call(&call).unwrap();
        response.note("s", "x", 1);
        assert!(reads.snapshot().noted.is_empty());
        response.clone().commit_to_call();
        assert_eq!(reads.snapshot().noted[0].name, "x");
        assert!(ResponseReads::for_call(&CallContext::default()).is_none());
    }
}
