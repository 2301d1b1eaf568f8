//! Admits requests: builds their [`RequestContext`], and enforces the limits on concurrent requests and watches.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use snakepit_machine::{JobRows as _, Origin, Principal, RowsExt as _, attempt_of};
use snakepit_pool::{CallContext, ToolCall};
use tokio::time::Instant;

use super::Replica;
use crate::failure::Failure;
use crate::quota::QuotaPermit;
use crate::request::{
    Permission, RequestContext, RequestOptions, Requester, ResponseReads, VerifiedUser,
    all_sessions_denial, internal_principal, request_principal,
};
use crate::telemetry::correlation::CorrelationId;

impl Replica {
    /// Admits a request and builds its context. Acquires a request permit, unless a tool call sent the request.
    pub(crate) fn context(&self, options: RequestOptions) -> Result<RequestContext, Failure> {
        self.check_in_service()?;
        let wants_all_sessions = options.wants_all_sessions;
        let mut context = self.context_without_admission(options);
        if wants_all_sessions {
            let worker = context.user.take();
            if let Some(worker) = &worker {
                check_is_fleet_client(worker, context.call.as_ref())?;
            }
            let user = self.job_user(&context.origin.call_id)?;
            context.user = match worker {
                Some(worker) => Some(user.unwrap_or_default().through(worker)),
                None => user,
            }
            .map(Arc::new);
        }
        context.requester = match &context.call {
            Some(call) => Requester::of_call(&call.call_id),
            None => Requester::Client,
        };
        if context.call.is_none() {
            let Some(permit) = self.request_permits.try_acquire(context.user_name()) else {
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

    /// Returns the user whose restrictions apply to a job that asks for access to all sessions, or `None` if the job
    /// has no user.
    fn job_user(&self, call_id: &str) -> Result<Option<VerifiedUser>, Failure> {
        if attempt_of(call_id).is_none() {
            return Err(Failure::denied(
                "only a job can use other sessions than that of its call; hint: connect to a node as a client".into(),
            ));
        }
        let rows = self.state.rows();
        let Some(job) = rows.job_of_call(call_id)? else {
            return Err(Failure::Refused(
                "the attempt that made this request has ended; hint: finish all requests before the tool returns".into(),
            ));
        };
        let name = job.user.as_str();
        if name.is_empty() {
            return Ok(None);
        }
        let users = rows.users()?;
        let Some(row) = users.get(name) else {
            return Err(Failure::denied(format!(
                "the job's user {name} was removed; hint: an administrator can retry the job"
            )));
        };
        Ok(Some(
            VerifiedUser::from_row(name, row).with_jobs_restriction(&self.state),
        ))
    }

    /// Acquires a permit for a watch, or for another request that mostly waits.
    pub(crate) fn watch_permit(&self, context: &RequestContext) -> Result<QuotaPermit, Failure> {
        self.watch_permits.try_acquire(context.user_name()).ok_or_else(|| {
            let message = format!(
                "this node has too many watches, watches_max is {}; hint: watch on another node, or raise the limit",
                self.settings.limits.watches_max
            );
            Failure::Exhausted(message, Some("watches_max"))
        })
    }

    /// Builds a context without admission checks, for requests that are served even if the node is overloaded or out of
    /// service.
    pub(crate) fn context_without_admission(&self, mut options: RequestOptions) -> RequestContext {
        let principal = request_principal(&options, self.user.as_deref());
        let call = options.call.clone().unwrap_or_default();
        let has_all_sessions =
            options.wants_all_sessions && snakepit_machine::attempt_of(&call.call_id).is_some();
        if has_all_sessions && let Some(call) = &mut options.call {
            // Lost update detection goes by variable name, which only works within a single session.
            call.reads = None;
        }
        let origin = Origin {
            request_id: options.request_id,
            is_repeat: options.is_retry,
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
            trail: None,
            consistency: options.consistency.unwrap_or_default(),
            has_consistency: options.consistency.is_some(),
            arrays: options.arrays,
            deadline: Instant::now() + options.timeout.unwrap_or(limit).min(limit),
            timeout: options.timeout,
            idempotency_key: options.idempotency_key,
            resumes_job: options.resumes_job,
            has_earlier_defaults: options.has_earlier_defaults,
            correlation_id: CorrelationId::new(options.correlation_id),
            trace: options.trace,
            response_reads: options.call.as_ref().and_then(ResponseReads::for_call),
            call: options.call,
            call_token: options.call_token,
            granted_jobs_session: OnceLock::new(),
            has_all_sessions,
            refreshes_ttl: !options.skips_ttl_refresh,
            reads_json: false,
            message_bytes_max: self.settings.limits.message_bytes_max,
            keys: self.keys.clone(),
            value_bytes_max: self.settings.limits.value_bytes_max,
            permit: None,
            requester: Requester::Background,
            queued: None,
        }
    }

    /// Builds the context for a request that a tool call waits for.
    pub(crate) fn call_context(&self, call: &ToolCall) -> Result<RequestContext, Failure> {
        let mut context = self.internal_context(&call.principal)?;
        context.requester = Requester::of_call(&call.call_id);
        Ok(context)
    }

    /// Builds the context for a request that the node makes on behalf of a principal.
    pub(crate) fn internal_context(
        &self,
        principal: &Principal,
    ) -> Result<RequestContext, Failure> {
        self.check_in_service()?;
        let mut context = self.context_without_admission(RequestOptions::default());
        let origin = Arc::make_mut(&mut context.origin);
        origin.principal = internal_principal(principal, self.user.as_deref());
        Ok(context)
    }
}

/// An external worker may only ask for access to all sessions if it could reach them as a client anyway, and if nobody else
/// can have the call.
fn check_is_fleet_client(user: &VerifiedUser, call: Option<&CallContext>) -> Result<(), Failure> {
    let name = &user.name;
    if call.is_none_or(|call| call.served_by != *name) {
        return Err(Failure::denied(all_sessions_denial()));
    }
    if !user.can(Permission::Call) {
        return Err(Failure::denied(format!(
            "the job needs other sessions than its own, but user {name}, who serves its pool, isn't a client; hint: give {name} the role client too, with --sessions; see docs/guides/capacity.md#access"
        )));
    }
    Ok(())
}
