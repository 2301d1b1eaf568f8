//! Runs a direct call at most once per idempotency key.
//!
//! A call claims its key by logging its start under a request id derived from the key, so only one call can own it.
//! Retries wait for the owner to finish, and return its recorded response.
//!
//! If the owner is lost and the tool is idempotent, the call starts again in a new *round*. The lost call may only have
//! been frozen, so two rules ensure that all callers get the same response: a round is logged as lost before the next
//! one starts, and every later round commits under the same request id as the first.

mod revocation;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_client::idempotency::call_prefix;
use snakepit_machine::{
    Answer, Body, HoldCallKey, JobRows as _, Payload, RowsExt as _, attempt_of,
};
use snakepit_pool::{CallError, Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tonic::Code;

use self::revocation::TokenUser;
use super::Router;
use super::accept::new_call_id;
use crate::dispatch::journal::{
    CompletionLog, call_lost_error, cancelled_error, completion_for_lost_node,
    completion_with_result, end_request_id, equivalent_digests,
};
use crate::failure::{Failure, request_id_reused, status_after_lost_attempt};
use crate::messages::outcome::LoggedOutcome;
use crate::request::{RequestContext, RequestPermit, stored_or_current};

/// How often a retry polls for the end of the call that owns the key.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a call's node may be unreachable before the call counts as lost.
const UNREACHABLE_MAX: Duration = Duration::from_secs(2);
/// The maximum number of rounds for one key.
const ROUNDS_MAX: u32 = 16;
/// How often a running call checks that its key won't expire. The state machine remembers a request id for longer than
/// this, even at 20,000 requests per second on its session.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The request ids under which one round is logged.
#[derive(Clone)]
struct RoundIds {
    /// The number of the round, starting at 1.
    round: u32,
    start: String,
    end: String,
    /// The request id for an atomic tool's commit. It is the same in every round, so the changes are applied only once.
    commit: String,
}

impl RoundIds {
    fn new(key: &str, round: u32) -> Self {
        let start = format!("{key}:{round}");
        Self {
            round,
            commit: format!("{key}:commit"),
            end: format!("{start}:end"),
            start,
        }
    }
}

/// The error for a key that was already used for a different call.
pub(super) fn key_reused_error() -> Failure {
    Failure::key_reused(
        "the idempotency key was already used for a call with another tool or other arguments; hint: use a unique key \
         for each call",
    )
}

/// Which call turned out to own the key.
enum KeyOwner {
    /// This call, which has run.
    ThisCall(Box<ExecuteToolResponse>),
    /// An earlier call. This call hasn't run.
    EarlierCall(Box<ToolCall>, StartedCall),
    /// The next round. This call ran, but was declared lost before it finished.
    NextRound(Box<ToolCall>),
}

/// The logged start of a call.
struct StartedCall {
    call_id: String,
    node: u64,
    position: u64,
}

/// The outcome of waiting for the owner of a key.
enum WaitOutcome {
    Ended(Box<ExecuteToolResponse>),
    /// The owner was lost, and the call may start again.
    Lost,
    /// The owner never ran, so the key is free.
    KeyIsFree,
}

impl Router {
    /// Runs a call with an idempotency key, or returns the recorded response if it has run before.
    pub(super) async fn run_at_most_once(
        self: &Arc<Self>,
        mut call: ToolCall,
        journal: Journal,
        context: &RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        let key = self.key_prefix(&call).await?;
        let mut round = 1;
        while round <= ROUNDS_MAX {
            let ids = RoundIds::new(&key, round);
            // Spawned so that it finishes even if the caller disconnects, since a retry will want its response.
            let (user, permit) = (TokenUser::from_context(context), context.permit.clone());
            let this = self.clone();
            let run = this.claim_and_run(call, ids.clone(), journal == Journal::Full, user, permit);
            let owner = self.journal.spawn(run).await.flatten();
            let earlier_call =
                match owner.map_err(|failure| self.adjust_round_failure(round, failure))? {
                    KeyOwner::ThisCall(response) => return Ok(*response),
                    KeyOwner::EarlierCall(returned_call, earlier_call) => {
                        call = *returned_call;
                        earlier_call
                    }
                    KeyOwner::NextRound(returned_call) => {
                        call = *returned_call;
                        call.call_id = new_call_id(&call.call_id);
                        if let Some(reads) = &call.reads {
                            reads.clear();
                        }
                        round += 1;
                        continue;
                    }
                };
            self.check_same_arguments(&call, earlier_call.position)
                .await?;
            match self.wait_for_owner(&call, &ids, earlier_call).await? {
                WaitOutcome::Ended(response) => return Ok(*response),
                WaitOutcome::Lost => round += 1,
                WaitOutcome::KeyIsFree => {}
            }
        }
        Err(Failure::Unavailable(format!(
            "the call with this idempotency key was lost {ROUNDS_MAX} times; hint: see snakepit pool stats"
        )))
    }

    /// Adjusts the error of a later round: an earlier round may have taken effect, even if this one didn't.
    fn adjust_round_failure(&self, round: u32, failure: Failure) -> Failure {
        if round == 1 || failure.maybe_done() {
            return failure;
        }
        let status = self.replica.status(failure);
        Failure::Remote(match status.code() {
            // Leave this error unchanged, because clients only wait for a free worker if the error says that the call
            // had no effect.
            Code::ResourceExhausted => status,
            _ => status_after_lost_attempt(&status),
        })
    }

    /// The prefix of the request ids for a call's key.
    async fn key_prefix(&self, call: &ToolCall) -> Result<String, Failure> {
        let (key, principal) = (&call.idempotency_key, &call.principal.name);
        let was_used_by_principal = |prefix: String| async move {
            let start = RoundIds::new(&prefix, 1).start;
            Ok(
                match self.journal.find_answer_locally(call, &start).await? {
                    Some(Answer::CallStarted { position, .. }) => {
                        self.journal.event_at(position).await?.principal.name == *principal
                    }
                    _ => false,
                },
            )
        };
        // Scope the key to the principal, or one user could fetch another's response.
        let (scoped, unscoped) = (call_prefix(key, Some(principal)), call_prefix(key, None));
        stored_or_current(scoped, [unscoped], was_used_by_principal).await
    }

    /// Whether a call has an idempotency key under which a direct call has already started.
    pub(super) async fn is_key_used(&self, call: &ToolCall) -> Result<bool, Failure> {
        if call.idempotency_key.is_empty() {
            return Ok(false);
        }
        let ids = RoundIds::new(&Box::pin(self.key_prefix(call)).await?, 1);
        let start = Box::pin(self.journal.find_answer_linearizable(call, &ids.start));
        Ok(start.await?.is_some())
    }

    /// Tries to claim the key and, if that succeeds, runs the call and logs its completion. Holds the request's permit
    /// until then.
    async fn claim_and_run(
        self: Arc<Self>,
        mut call: ToolCall,
        ids: RoundIds,
        with_arguments: bool,
        user: TokenUser,
        _permit: Option<RequestPermit>,
    ) -> Result<KeyOwner, Failure> {
        let journal = &self.journal;
        if !call.request.parameters_if_declared.is_empty()
            && journal
                .find_answer_linearizable(&call, &ids.start)
                .await?
                .is_none()
        {
            Box::pin(self.add_declared_arguments(&mut call, true)).await?;
        }
        let _running = journal.mark_running(&call.call_id);
        let version = self.catalog.tool_version(&call);
        let start = journal.log_start(&call, &version, &ids.start, ids.round, with_arguments);
        let start = start.await;
        if start.as_ref().is_err_and(Failure::maybe_done) {
            // The start may have been logged, but this call won't run.
            self.release_key(&call, &ids).await;
        }
        let Answer::CallStarted {
            call_id,
            node,
            position,
        } = start?
        else {
            return Err(request_id_reused());
        };
        if call_id != call.call_id {
            let other = StartedCall {
                call_id,
                node,
                position,
            };
            return Ok(KeyOwner::EarlierCall(Box::new(call), other));
        }
        if !call.request.parameters_if_declared.is_empty() {
            // Another call owned the key at the check above, so the optional arguments weren't resolved. That call has
            // released the key since, but this one can't run without its arguments, so it releases the key too. The
            // client's retry will wait for the tool and resolve them.
            self.release_key(&call, &ids).await;
            return Err(Failure::Unavailable(
                "the tool is not known yet; hint: retry".into(),
            ));
        }
        Ok(match self.run_and_hold_key(&call, &ids, &user).await? {
            Some(response) => KeyOwner::ThisCall(Box::new(response)),
            None => KeyOwner::NextRound(Box::new(call)),
        })
    }

    /// Runs the call that owns the key, and logs its completion. Releases the key if the tool never ran. `None` if the
    /// round was declared lost meanwhile.
    async fn run_and_hold_key(
        self: &Arc<Self>,
        call: &ToolCall,
        ids: &RoundIds,
        user: &TokenUser,
    ) -> Result<Option<ExecuteToolResponse>, Failure> {
        let started = Instant::now();
        let mut completion_log = CompletionLog::Idempotent(ids.commit.clone());
        let run = async {
            let response = self.transactions.run(call, &mut completion_log).await?;
            if ids.round == 1 {
                return Ok(response);
            }
            let commit = self
                .transactions
                .commit_response(call, response, &mut completion_log);
            Box::pin(commit).await
        };
        let result = tokio::select! {
            result = run => Some(result),
            () = self.until_revoked(user, call.session_id()) => None,
            never = self.keep_renewing_key(call, ids) => match never {},
        };
        let result = match result {
            Some(result) if matches!(completion_log, CompletionLog::AlreadyLogged) => {
                return result.map(Some);
            }
            // The job attempt that made this call is over, so the tool may have failed only because its writes were
            // fenced. Report the call as lost, so that the job's next attempt doesn't get this response.
            Some(Ok(response)) if !response.success && self.has_outlived_attempt(call).await => {
                Err(call_lost_error(&call.call_id, LoggedOutcome::Lost.as_str()))
            }
            Some(result) => result,
            None => Err(cancelled_error()),
        };
        let completion_record = completion_with_result(&result);
        let did_not_run = result.as_ref().is_err_and(|failure| !failure.maybe_done());
        if did_not_run && self.release_key(call, ids).await {
            // Leave the round's request id free for the key's next owner.
            let request_id = end_request_id(&call.call_id);
            let _ = self
                .journal
                .log_completion_or_warn(call, &request_id, completion_record)
                .await;
            return result.map(Some);
        }
        if started.elapsed() >= KEY_CHECK_INTERVAL {
            // Renew the key, so that the state machine doesn't forget the call's start while it still remembers its
            // completion.
            self.renew_key(call, ids).await;
        }
        let logged = self
            .journal
            .log_completion(call, &ids.end, completion_record)
            .await?;
        let response = result?;
        let counts_as_lost = matches!(&logged, Answer::CallEnded { outcome, .. } if LoggedOutcome::from_name(outcome) == Some(LoggedOutcome::Lost));
        Ok((!counts_as_lost || !self.catalog.is_idempotent(call)).then_some(response))
    }

    /// Whether a call was made by a job attempt that is now over.
    async fn has_outlived_attempt(&self, call: &ToolCall) -> bool {
        let Some(attempt) = attempt_of(&call.call_id) else {
            return false;
        };
        // The leader may have fenced a write before this node applied the end of the attempt.
        self.dispatcher.prefetcher.new_read_index(call).await;
        matches!(self.replica.state.rows().attempt(attempt), Ok(None))
    }

    /// Keeps renewing a running call's key, because the state machine forgets old request ids.
    async fn keep_renewing_key(&self, call: &ToolCall, ids: &RoundIds) -> Infallible {
        loop {
            tokio::time::sleep(KEY_CHECK_INTERVAL).await;
            self.renew_key(call, ids).await;
        }
    }

    /// Renews the key if it could expire soon.
    async fn renew_key(&self, call: &ToolCall, ids: &RoundIds) {
        let (session_id, request_id) = (call.session_id().to_owned(), ids.start.clone());
        let is_recent = self.replica.read_blocking(move |state| {
            Ok(state.rows().has_recent_answer(&session_id, &request_id)?)
        });
        if !matches!(is_recent.await, Ok(true))
            && let Err(failure) = self.propose_key_update(call, ids, false).await
        {
            let call_id = &call.call_id;
            tracing::debug!(?failure, call_id, "cannot renew a call's idempotency key");
        }
    }

    /// Releases the key of a call that didn't run. Returns false if the cluster doesn't support that.
    async fn release_key(&self, call: &ToolCall, ids: &RoundIds) -> bool {
        match self.propose_key_update(call, ids, true).await {
            Ok(_) => true,
            // If the outcome is unknown, treat the key as released, so that the completion record doesn't take the
            // request id that the key's next owner needs.
            Err(failure) => failure.maybe_done(),
        }
    }

    async fn propose_key_update(
        &self,
        call: &ToolCall,
        ids: &RoundIds,
        released: bool,
    ) -> Result<Answer, Failure> {
        let body = Body::HoldCallKey(HoldCallKey {
            session_id: call.session_id().to_owned(),
            of_session: call.session_id().to_owned(),
            call_id: call.call_id.clone(),
            released,
        });
        self.replica
            .propose_for(&call.principal, &ids.start, body)
            .await
    }

    /// Fails if the key's owner, which started at `position`, had different arguments.
    async fn check_same_arguments(&self, call: &ToolCall, position: u64) -> Result<(), Failure> {
        let context = self.replica.internal_context(&call.principal)?;
        let (replica, mut digests) = (&self.replica, Vec::new());
        for digest in equivalent_digests(call) {
            let logged = replica.digest_as_logged(&context, call.session_id(), digest);
            digests.push(logged.await?);
        }
        // The answer came from the leader, so this node may not have applied the start yet.
        self.replica.barrier(&context).await?;
        match self.journal.event_at(position).await?.payload {
            Payload::CallStarted(start) if digests.contains(&start.arguments_digest) => Ok(()),
            _ => Err(key_reused_error()),
        }
    }

    /// Waits for the call that owns the key to finish.
    async fn wait_for_owner(
        &self,
        call: &ToolCall,
        ids: &RoundIds,
        StartedCall { call_id, node, .. }: StartedCall,
    ) -> Result<WaitOutcome, Failure> {
        let mut owner_probe = self.new_probe(node, &call_id, call);
        loop {
            // Probe first: if the call finishes between the two checks, its completion will be in the log.
            let may_be_running = self.may_be_running(&mut owner_probe).await;
            let completion_record = self.journal.logged_completion(call, &ids.end).await?;
            if completion_record.is_some()
                && self.owns_key(call, ids, &call_id).await? == Some(false)
            {
                // The completion record belongs to another call.
                return Ok(WaitOutcome::KeyIsFree);
            }
            if let Some(Answer::Committed {
                call: Some(ended), ..
            }) = self
                .journal
                .find_answer_linearizable(call, &ids.commit)
                .await?
            {
                let response = self.journal.committed_response(call, ended).await?;
                return Ok(WaitOutcome::Ended(Box::new(response)));
            }
            match completion_record {
                Some((outcome, result)) => match LoggedOutcome::from_name(&outcome) {
                    Some(LoggedOutcome::Ok | LoggedOutcome::Raised) if !result.is_empty() => {
                        let response = self.journal.recorded_response(call, &call_id, result);
                        return Ok(WaitOutcome::Ended(Box::new(response.await?)));
                    }
                    Some(LoggedOutcome::Refused) => return Ok(WaitOutcome::Lost),
                    _ if self.may_run_again(call).await? => return Ok(WaitOutcome::Lost),
                    _ => return Err(call_lost_error(&call_id, &outcome)),
                },
                None if may_be_running => {}
                None if self.owns_key(call, ids, &call_id).await? != Some(true) => {
                    return Ok(WaitOutcome::KeyIsFree);
                }
                None if self.may_run_again(call).await? => {
                    let lost_call = ToolCall {
                        call_id: call_id.clone(),
                        reads: None,
                        ..call.clone()
                    };
                    // The call's real completion may still win this race. The next iteration finds out.
                    self.journal
                        .log_completion(&lost_call, &ids.end, completion_for_lost_node())
                        .await?;
                }
                None => return Err(call_lost_error(&call_id, LoggedOutcome::Lost.as_str())),
            }
            if !call.has_time_for(POLL_INTERVAL) {
                return Err(CallError::DeadlineExceeded { maybe: true }.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a lost call may start again. Waits for its tool, which can be unknown for a while after a node is lost.
    pub(super) async fn may_run_again(&self, call: &ToolCall) -> Result<bool, Failure> {
        if !call.is_idempotent() {
            self.catalog.wait_for_called_tool(call).await?;
        }
        Ok(self.catalog.is_idempotent(call))
    }

    /// Whether `call_id` owns the key, according to the log. `None` if the key is free.
    async fn owns_key(
        &self,
        call: &ToolCall,
        ids: &RoundIds,
        call_id: &str,
    ) -> Result<Option<bool>, Failure> {
        Ok(
            match self
                .journal
                .find_answer_linearizable(call, &ids.start)
                .await?
            {
                Some(Answer::CallStarted { call_id: owner, .. }) => Some(owner == call_id),
                _ => None,
            },
        )
    }

    /// Creates a probe for the call `call_id` on `node`. If `call` is idempotent, an unreachable node gets no grace
    /// period, because running it again is safe.
    pub(super) fn new_probe(&self, node: u64, call_id: &str, call: &ToolCall) -> CallProbe {
        CallProbe {
            node,
            call_id: call_id.to_owned(),
            unreachable_since: None,
            unreachable_max: if self.catalog.is_idempotent(call) {
                Duration::ZERO
            } else {
                UNREACHABLE_MAX
            },
        }
    }

    /// Whether the probed call may still be running.
    pub(super) async fn may_be_running(&self, probe: &mut CallProbe) -> bool {
        if probe.node == self.replica.id() {
            return self.dispatcher.has_call(&probe.call_id);
        }
        match self
            .catalog
            .peers
            .has_call(probe.node, &probe.call_id)
            .await
        {
            Some(is_running) => {
                probe.unreachable_since = None;
                is_running
            }
            None => {
                let since = probe.unreachable_since.get_or_insert_with(Instant::now);
                since.elapsed() < probe.unreachable_max
            }
        }
    }
}

/// Tracks whether a call that another request started is still alive.
pub(super) struct CallProbe {
    node: u64,
    call_id: String,
    unreachable_since: Option<Instant>,
    unreachable_max: Duration,
}
