//! Calls with an idempotency key run once. The start of such a call is in the log, under a request id that is made from
//! the key, so only one call can have the key. Repeated calls wait for the end of this call.
//!
//! If it is lost, an idempotent call starts again, in a new round. The lost call may only have stood still. Two rules give
//! all callers the same response: a round ends as lost in the log before the next one begins, and all later rounds end
//! with the request id under which the first one would commit.

mod token_user;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{
    Answer, Body, HoldCallKey, JobRows as _, Payload, RowsExt as _, attempt_of, stored,
};
use snakepit_pool::{CallError, Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tonic::Code;

use self::token_user::TokenUser;
use super::accept::new_call_id;
use crate::calls::intake::Intake;
use crate::dispatch::journal::{
    cancelled, digests_of_same_call, end_id, ending_with_result, lost, lost_with_node,
};
use crate::dispatch::{CallEnd, CallJournal, Dispatcher, LoggedOutcome, Prefetcher};
use crate::failure::{Failure, after_lost_attempt, request_id_reused};
use crate::peers::Peers;
use crate::replica::{Replica, RequestContext, RequestPermit};
use crate::tools::Catalog;
use crate::transactions::{Committer, Executor};

/// Time between two checks of a call that another caller has started.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long the node of a call may be unreachable before the call counts as lost.
const UNREACHABLE_MAX: Duration = Duration::from_secs(2);
/// How often a lost call with an idempotency key starts again.
const ROUNDS_MAX: u32 = 16;
/// Time between two checks whether the log still remembers the start of a running call. Even at 20,000 requests per
/// second on its session, the log remembers it for longer.
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The request ids under which the log has the start and the end of a call with an idempotency key.
#[derive(Clone)]
struct KeyIds {
    /// How often the call has started, from 1.
    round: u32,
    start: String,
    end: String,
    /// For the changes of an atomic tool. It is the same in all rounds, so they are written once.
    commit: String,
}

impl KeyIds {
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

/// The beginning of the request ids of an idempotency key.
fn request_key(key: &str) -> String {
    format!("once:{}", blake3::hash(key.as_bytes()).to_hex())
}

/// The failure of a call whose idempotency key belongs to a different one.
pub(super) fn key_reused() -> Failure {
    Failure::key_reused(
        "the idempotency key was already used for a call with another tool or other arguments; hint: use a unique key \
         for each call",
    )
}

/// The call that has an idempotency key.
enum KeyOwner {
    /// This call. It has run.
    This(Box<ExecuteToolResponse>),
    /// The call of an earlier request. This call has not run.
    Other(Box<ToolCall>, StartedCall),
    /// The call of the next round. This call has run, but counted as lost before its end.
    Next(Box<ToolCall>),
}

/// The start of a call, as the log has it.
struct StartedCall {
    call_id: String,
    node: u64,
    position: u64,
}

/// What became of the call that has the key.
enum Waited {
    Ended(Box<ExecuteToolResponse>),
    /// It was lost, and may start again.
    Lost,
    /// It did not run, so the key is free.
    KeyIsFree,
}

impl CallJournal {
    /// The beginning of the request ids of a call's key.
    async fn key_of(&self, call: &ToolCall) -> Result<String, Failure> {
        // In the first release, all principals shared the keys. Its data may have a call of this principal.
        let shared = request_key(&call.idempotency_key);
        let first = KeyIds::new(&shared, 1);
        if let Some(Answer::CallStarted { position, .. }) =
            self.stored_answer(call, &first.start).await?
            && self.event_at(position).await?.principal.name == call.principal.name
        {
            return Ok(shared);
        }
        // Otherwise, somebody could get the response to the call of somebody else.
        let own = format!("{}\n{}", call.principal.name, call.idempotency_key);
        Ok(request_key(&own))
    }

    /// Whether the log has the start of a call with this key.
    pub(super) async fn has_started(&self, call: &ToolCall) -> Result<bool, Failure> {
        let ids = KeyIds::new(&self.key_of(call).await?, 1);
        Ok(self.logged_answer(call, &ids.start).await?.is_some())
    }
}

/// Runs calls with an idempotency key.
pub(crate) struct Idempotency {
    pub replica: Arc<Replica>,
    pub peers: Peers,
    pub journal: Arc<CallJournal>,
    pub catalog: Arc<Catalog>,
    pub intake: Arc<Intake>,
    pub prefetcher: Arc<Prefetcher>,
    pub dispatcher: Arc<Dispatcher>,
    pub committer: Arc<Committer>,
    pub executor: Arc<Executor>,
}

impl Idempotency {
    /// Runs a call with an idempotency key, or returns the recorded response if it has run before.
    pub(super) async fn run_once(
        self: &Arc<Self>,
        mut call: ToolCall,
        journal: Journal,
        context: &RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        let key = self.journal.key_of(&call).await?;
        let mut round = 1;
        while round <= ROUNDS_MAX {
            let ids = KeyIds::new(&key, round);
            // The call runs to its end even if its caller goes away, because a repeated call returns its response.
            let (user, permit) = (TokenUser::of(context), context.permit.clone());
            let run = self
                .clone()
                .run_with_key(call, ids.clone(), journal, user, permit);
            let owner = self.journal.spawn(run).await.flatten();
            let other = match owner.map_err(|failure| self.in_round(round, failure))? {
                KeyOwner::This(response) => return Ok(*response),
                KeyOwner::Other(this, other) => {
                    call = *this;
                    other
                }
                KeyOwner::Next(this) => {
                    call = *this;
                    call.call_id = new_call_id(&call.call_id);
                    if let Some(reads) = &call.reads {
                        reads.clear();
                    }
                    round += 1;
                    continue;
                }
            };
            self.check_same_arguments(&call, other.position).await?;
            match self.wait_for_other(&call, &ids, other).await? {
                Waited::Ended(response) => return Ok(*response),
                Waited::Lost => round += 1,
                Waited::KeyIsFree => {}
            }
        }
        Err(Failure::Unavailable(format!(
            "the call with this idempotency key was lost {ROUNDS_MAX} times; hint: see snakepit pool stats"
        )))
    }

    /// The failure of a round. An earlier round may have taken effect, even if this one has not.
    fn in_round(&self, round: u32, failure: Failure) -> Failure {
        if round == 1 || failure.maybe_done() {
            return failure;
        }
        let status = self.replica.status(failure);
        Failure::Remote(match status.code() {
            // Clients wait for a free worker only if the call is not done.
            Code::ResourceExhausted => status,
            _ => after_lost_attempt(&status),
        })
    }

    /// Runs a call and logs its end, unless another call has its key. Holds the permit until then.
    async fn run_with_key(
        self: Arc<Self>,
        mut call: ToolCall,
        ids: KeyIds,
        journal: Journal,
        user: TokenUser,
        _permit: Option<RequestPermit>,
    ) -> Result<KeyOwner, Failure> {
        if !call.request.parameters_if_declared.is_empty()
            && self
                .journal
                .logged_answer(&call, &ids.start)
                .await?
                .is_none()
        {
            Box::pin(self.intake.add_declared_arguments(&mut call, true)).await?;
        }
        let _running = self.journal.mark_running(&call.call_id);
        let (version, with_arguments) =
            (self.catalog.tool_version(&call), journal == Journal::Full);
        let start = self
            .journal
            .log_start(&call, &version, &ids.start, ids.round, with_arguments);
        let start = start.await;
        if start.as_ref().is_err_and(Failure::maybe_done) {
            // The log may have the start of this call, which will not run.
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
            return Ok(KeyOwner::Other(Box::new(call), other));
        }
        if !call.request.parameters_if_declared.is_empty() {
            // The key has become free just now. The next attempt waits for the tool, and gives it all its arguments.
            self.release_key(&call, &ids).await;
            return Err(Failure::Unavailable(
                "the tool is not known yet; hint: retry".into(),
            ));
        }
        Ok(match self.run_and_hold_key(&call, &ids, &user).await? {
            Some(response) => KeyOwner::This(Box::new(response)),
            None => KeyOwner::Next(Box::new(call)),
        })
    }

    /// Runs a call that has its key, and logs its end. If the call does not run, other calls get the key. `None` if its
    /// round has ended without it.
    async fn run_and_hold_key(
        self: &Arc<Self>,
        call: &ToolCall,
        ids: &KeyIds,
        user: &TokenUser,
    ) -> Result<Option<ExecuteToolResponse>, Failure> {
        let started = Instant::now();
        let mut call_end = CallEnd::Shared(ids.commit.clone());
        let run = async {
            let response = self.executor.run(call, &mut call_end).await?;
            match ids.round {
                1 => Ok(response),
                _ => {
                    Box::pin(
                        self.committer
                            .commit_response(call, response, &mut call_end),
                    )
                    .await
                }
            }
        };
        let result = tokio::select! {
            result = run => Some(result),
            () = self.until_access_ends(user, call.session_id()) => None,
            never = self.hold_key(call, ids) => match never {},
        };
        let result = match result {
            Some(result) if matches!(call_end, CallEnd::Written) => return result.map(Some),
            // Its error may only say that it could no longer write. The next attempt of the job must not get this answer.
            Some(Ok(response)) if !response.success && self.has_outlived_attempt(call).await => {
                Err(lost(&call.call_id, LoggedOutcome::Lost.as_str()))
            }
            Some(result) => result,
            None => Err(cancelled()),
        };
        let ending = ending_with_result(&result);
        let did_not_run = result.as_ref().is_err_and(|failure| !failure.maybe_done());
        if did_not_run && self.release_key(call, ids).await {
            // The next call with this key uses the other request id.
            let _ = self
                .journal
                .log_end_or_warn(call, &end_id(&call.call_id), ending)
                .await;
            return result.map(Some);
        }
        if started.elapsed() >= KEY_CHECK_INTERVAL {
            // The log must not forget the start before the end.
            self.renew_key(call, ids).await;
        }
        let logged = self.journal.log_end(call, &ids.end, ending).await?;
        let response = result?;
        let counts_as_lost = matches!(&logged, Answer::CallEnded { outcome, .. } if outcome == LoggedOutcome::Lost.as_str());
        Ok((!counts_as_lost || !self.catalog.is_idempotent(call)).then_some(response))
    }

    /// Whether an attempt of a job has made a call, and has ended.
    async fn has_outlived_attempt(&self, call: &ToolCall) -> bool {
        let Some(attempt) = attempt_of(&call.call_id) else {
            return false;
        };
        // The leader may have refused a write before this node has applied the end.
        self.prefetcher.new_read_index(call).await;
        matches!(self.replica.state.rows().attempt(attempt), Ok(None))
    }

    /// Keeps the start of a running call in the log's memory of requests, which forgets old ones.
    async fn hold_key(&self, call: &ToolCall, ids: &KeyIds) -> Infallible {
        loop {
            tokio::time::sleep(KEY_CHECK_INTERVAL).await;
            self.renew_key(call, ids).await;
        }
    }

    /// Lets the log remember the start of a call for the full time from now on, if it could forget it soon.
    async fn renew_key(&self, call: &ToolCall, ids: &KeyIds) {
        let (session_id, request_id) = (call.session_id().to_owned(), ids.start.clone());
        let is_recent = self.replica.read_blocking(move |state| {
            let is_recent = state.rows().has_recent_answer(&session_id, &request_id);
            is_recent.map_err(io::Error::other)
        });
        if !matches!(is_recent.await, Ok(true))
            && let Err(failure) = self.propose_key(call, ids, false).await
        {
            let call_id = &call.call_id;
            tracing::debug!(?failure, call_id, "cannot renew a call's idempotency key");
        }
    }

    /// Lets other calls have the key of a call that did not run. Returns false if the cluster does not support this.
    async fn release_key(&self, call: &ToolCall, ids: &KeyIds) -> bool {
        match self.propose_key(call, ids, true).await {
            Ok(_) => true,
            // The key may be free, so the end must not be logged under the id that the next call uses.
            Err(failure) => failure.maybe_done(),
        }
    }

    async fn propose_key(
        &self,
        call: &ToolCall,
        ids: &KeyIds,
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

    /// Refuses a key that belongs to a call with different arguments.
    async fn check_same_arguments(&self, call: &ToolCall, position: u64) -> Result<(), Failure> {
        let context = self.replica.internal_context(&call.principal)?;
        let mut digests = Vec::new();
        for digest in digests_of_same_call(call) {
            digests.push(
                self.replica
                    .sealer()
                    .logged_digest(&context, call.session_id(), digest)
                    .await?,
            );
        }
        // The leader has answered. This node may not have the start of the call yet.
        self.replica.barrier(&context).await?;
        match self.journal.event_at(position).await?.payload {
            Payload::CallStarted(stored::CallStarted {
                arguments_digest, ..
            }) if digests.contains(&arguments_digest) => Ok(()),
            _ => Err(key_reused()),
        }
    }

    /// Waits for the end of a call that another request has started.
    async fn wait_for_other(
        &self,
        call: &ToolCall,
        ids: &KeyIds,
        StartedCall { call_id, node, .. }: StartedCall,
    ) -> Result<Waited, Failure> {
        let mut other = self.other_call(node, &call_id, call);
        loop {
            // Check this first: if the call ends between the two checks, its end is in the log.
            let may_run = self.may_run(&mut other).await;
            let end = self.journal.logged_end(call, &ids.end).await?;
            if end.is_some() && self.has_key(call, ids, &call_id).await? == Some(false) {
                // The end belongs to another call.
                return Ok(Waited::KeyIsFree);
            }
            if let Some(Answer::Committed {
                call: Some(ended), ..
            }) = self.journal.logged_answer(call, &ids.commit).await?
            {
                let response = self.journal.committed_response(call, ended).await?;
                return Ok(Waited::Ended(Box::new(response)));
            }
            match end {
                Some((outcome, result)) => match LoggedOutcome::from_name(&outcome) {
                    Some(LoggedOutcome::Ok | LoggedOutcome::Raised) if !result.is_empty() => {
                        let response = self
                            .journal
                            .recorded_response(call, &call_id, result)
                            .await?;
                        return Ok(Waited::Ended(Box::new(response)));
                    }
                    Some(LoggedOutcome::Refused) => return Ok(Waited::Lost),
                    _ if self.may_run_again(call).await? => return Ok(Waited::Lost),
                    _ => return Err(lost(&call_id, &outcome)),
                },
                None if may_run => {}
                None if self.has_key(call, ids, &call_id).await? != Some(true) => {
                    return Ok(Waited::KeyIsFree);
                }
                None if self.may_run_again(call).await? => {
                    let lost_call = ToolCall {
                        call_id: call_id.clone(),
                        reads: None,
                        ..call.clone()
                    };
                    // The real end may still come first. The next check finds out.
                    self.journal
                        .log_end(&lost_call, &ids.end, lost_with_node())
                        .await?;
                }
                None => return Err(lost(&call_id, LoggedOutcome::Lost.as_str())),
            }
            if !call.has_time_for(POLL_INTERVAL) {
                return Err(CallError::DeadlineExceeded { maybe: true }.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a lost call may start again. After the loss of a node, its tool may be unknown for a while.
    pub(super) async fn may_run_again(&self, call: &ToolCall) -> Result<bool, Failure> {
        if !call.is_idempotent() {
            self.catalog
                .wait_for_tool(call.tool(), &call.pool, call.deadline)
                .await?;
        }
        Ok(self.catalog.is_idempotent(call))
    }

    /// Whether the key belongs to this call, according to the log. `None` if the key is free.
    async fn has_key(
        &self,
        call: &ToolCall,
        ids: &KeyIds,
        call_id: &str,
    ) -> Result<Option<bool>, Failure> {
        Ok(match self.journal.logged_answer(call, &ids.start).await? {
            Some(Answer::CallStarted { call_id: owner, .. }) => Some(owner == call_id),
            _ => None,
        })
    }

    /// A call that may run on another node. `call` decides how long that node may be unreachable: an idempotent call can
    /// start again at once.
    pub(super) fn other_call(&self, node: u64, call_id: &str, call: &ToolCall) -> OtherCall {
        OtherCall {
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

    /// Whether a call runs, as far as its node can be reached.
    pub(super) async fn may_run(&self, call: &mut OtherCall) -> bool {
        if call.node == self.replica.id() {
            return self.dispatcher.has_call(&call.call_id);
        }
        match self.peers.has_call(call.node, &call.call_id).await {
            Some(is_running) => {
                call.unreachable_since = None;
                is_running
            }
            None => {
                let since = call.unreachable_since.get_or_insert_with(Instant::now);
                since.elapsed() < call.unreachable_max
            }
        }
    }
}

/// A call that was started by another request, and whether its node can be reached.
pub(super) struct OtherCall {
    node: u64,
    call_id: String,
    unreachable_since: Option<Instant>,
    unreachable_max: Duration,
}
