//! Combines commands into log entries. There is no timer: commands that arrive while earlier entries are in flight go
//! into the next entry. The leader proposes entries, and any other node forwards the commands to the leader.
//!
//! After an outage, the leader first writes [`EndOutage`]: the time jumps forward, and with it the deadlines of sessions
//! and global programs. Other commands wait for this, so that they get the true time.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::errors::{ClientWriteError, RaftError};
use snakepit_machine::wording::NO_SPACE;
use snakepit_machine::{Body, Command, EndOutage, Limits, Outcome, Proposal, VERSIONS};
use snakepit_storage::{NodeAddress, StateStorage, codec};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::ProposeError;
use crate::options::RaftOptions;
use crate::peers::leadership::Leadership;
use crate::peers::reports::Reports;
use crate::propose::forward::Forwarder;
use crate::propose::pacing::Pacing;
use crate::propose::queue::CommandBatch;
use crate::runtime::{self, StateBackend, planted};
use crate::store::Raft;
use crate::store::job_index::{JobIndex, open_job};
use crate::types::{EncodedProposal, TypeConfig};

/// Upper estimate of the size of a message to another node without its entries.
const MESSAGE_OVERHEAD_BYTES: usize = 256 << 10;
/// A shorter outage is only written to the log if it endangers a deadline, because that moves every deadline in the cluster.
const SHORT_OUTAGE_MS: u64 = 10_000;

/// The batches of one log entry, and the result of proposing them.
struct Attempt {
    batches: Vec<CommandBatch>,
    result: Result<(u64, Vec<Outcome>), ProposeFailure>,
}

impl Attempt {
    fn not_done(batches: Vec<CommandBatch>) -> Self {
        Self {
            batches,
            result: Err(ProposeFailure::NotDone),
        }
    }
}

fn count_commands<'a>(batches: impl IntoIterator<Item = &'a CommandBatch>) -> usize {
    batches.into_iter().map(|batch| batch.commands.len()).sum()
}

enum ProposeFailure {
    /// Definitely not done; a retry may succeed.
    NotDone,
    /// Maybe done.
    Unknown(String),
    /// Not done, and a retry cannot succeed.
    Final(ProposeError),
}

pub(crate) struct Proposer {
    pub(crate) raft: Raft,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) leadership: Leadership,
    pub(crate) forwarder: Forwarder,
    pub(crate) reports: Arc<Reports>,
    pub(crate) store: Arc<StateBackend>,
    pub(crate) job_index: Arc<JobIndex>,
    pub(crate) queue: mpsc::Receiver<CommandBatch>,
    pub(crate) stop: CancellationToken,
}

impl Proposer {
    /// Run until the node stops. Then waiting batches fail as not done, and batches in flight fail with an unknown
    /// outcome.
    pub(crate) async fn run(mut self) {
        let mut in_flight = FuturesUnordered::new();
        let mut pacing = Pacing::default();
        let mut retries: VecDeque<CommandBatch> = VecDeque::new();
        let mut retry_at: Option<runtime::Instant> = None;
        loop {
            // An entry behind an overdue one would carry a time from within the outage.
            let is_stalled = !in_flight.is_empty() && self.reports.clock.has_overdue_entry();
            let has_capacity =
                !is_stalled && in_flight.len() < self.options.proposals_in_flight_max;
            let is_due = has_capacity && retry_at.is_none() && !retries.is_empty();
            let wants_more =
                is_due && !in_flight.is_empty() && count_commands(&retries) < pacing.commands_min();
            if is_due && !wants_more {
                if let Some(end_ms) = self.outage_to_end() {
                    self.end_outage(end_ms).await;
                }
                let batches = self.next_batches(&mut retries);
                pacing.record_start(count_commands(&batches));
                let start = runtime::Instant::now();
                let attempt = self.start_attempt(batches);
                in_flight.extend(attempt.map(|it| async move { (it.await, start) }));
                continue;
            }
            tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                Some((attempt, start)) = in_flight.next(), if !in_flight.is_empty() => {
                    if attempt.result.is_ok() {
                        pacing.record_commit(start.elapsed());
                    }
                    let failed = finish_attempt(attempt);
                    if !failed.is_empty() {
                        retries.extend(failed);
                        retry_at = Some(runtime::Instant::now() + self.leadership.retry_after());
                    }
                }
                batch = self.queue.recv(), if wants_more || (has_capacity && retries.is_empty()) => {
                    let Some(batch) = batch else { break };
                    retries.push_back(batch);
                    retry_at = None;
                }
                () = self.leadership.changed(), if retry_at.is_some() || is_stalled => retry_at = None,
                () = runtime::sleep_until(retry_at.unwrap_or_else(runtime::Instant::now)), if retry_at.is_some() => {
                    retry_at = None;
                }
            }
        }
        self.queue.close();
        // `CommandBatch::drop` answers them.
        drop(retries);
        while let Ok(batch) = self.queue.try_recv() {
            batch.answer(Err(ProposeError::Stopping));
        }
    }

    /// Take as many batches as fit one entry, retries first. A batch that may be refused, because it is large or new to
    /// the leader, gets an entry of its own, so that others are not refused with it.
    fn next_batches(&mut self, retries: &mut VecDeque<CommandBatch>) -> Vec<CommandBatch> {
        let (commands_max, bytes_max) = (
            self.options.proposal_commands_max,
            self.options.proposal_bytes_max,
        );
        let (mut commands, mut bytes) = (0, 0);
        let mut batches: Vec<CommandBatch> = Vec::new();
        while batches.is_empty() || (commands < commands_max && bytes < bytes_max) {
            let next = retries.pop_front().or_else(|| self.queue.try_recv().ok());
            let Some(batch) = next else { break };
            let is_alone = batch.bytes > bytes_max || self.is_new(&batch);
            if is_alone && !batches.is_empty() {
                retries.push_front(batch);
                break;
            }
            commands += batch.commands.len();
            bytes += batch.bytes;
            batches.push(batch);
            if is_alone {
                break;
            }
        }
        batches
    }

    /// Whether a batch has commands that the cluster has not supported so far.
    fn is_new(&self, batch: &CommandBatch) -> bool {
        batch.since() > *VERSIONS.start() && batch.since() > self.version_in_use()
    }

    /// The version of the state machine that the cluster has used so far, but at least the lowest one that may be proposed.
    fn version_in_use(&self) -> u32 {
        let applied = self.store.applied();
        let version = applied.map_or(0, |state| state.machine_version);
        version.max(*VERSIONS.start())
    }

    /// The highest version of the state machine that all members support.
    fn machine_version(&self) -> u32 {
        let current = self.version_in_use();
        let mut others = self.leadership.members();
        others.retain(|id| *id != self.leadership.local);
        self.reports.machine_version(&others, current)
    }

    /// The batches that may be proposed. While the disks are nearly full, commands that do not free space are refused.
    fn refuse_without_space(&self, batches: Vec<CommandBatch>) -> Vec<CommandBatch> {
        let local = self.leadership.local;
        if !self
            .reports
            .is_short_of_space(local, &self.leadership.voters())
        {
            return batches;
        }
        let batches = batches.into_iter();
        batches
            .filter_map(|batch| batch.refuse_without_space(NO_SPACE))
            .collect()
    }

    /// The end of an outage, if this leader must write it to the log now.
    fn outage_to_end(&self) -> Option<u64> {
        if self.leadership.leader() != Some(self.leadership.local) {
            return None;
        }
        let clock = &self.reports.clock;
        clock.outage_end_ms().filter(|_| clock.has_majority())
    }

    /// Whether an outage was short, and no deadline falls into it or into the same time after it, in which clients reconnect.
    async fn is_harmless(&self, end_ms: u64) -> bool {
        let outage_ms = end_ms.saturating_sub(self.reports.clock.now_ms());
        if outage_ms >= SHORT_OUTAGE_MS {
            return false;
        }
        let store = self.store.clone();
        let due = runtime::blocking(move || store.due(end_ms + outage_ms, 1)).await;
        due.is_ok_and(|(sessions, programs)| sessions.is_empty() && programs.is_empty())
    }

    /// The limits for the end of an outage. After a restore, the grace period has no cap, because the backup may lack the
    /// latest uses of a session.
    async fn outage_limits(&self) -> Limits {
        let (store, mut limits) = (self.store.clone(), self.options.limits);
        if limits.outage_grace_max_ms > 0 {
            let is_restored = runtime::blocking(move || store.is_newly_restored()).await;
            // If in doubt, expire sessions late rather than early.
            if is_restored.unwrap_or(true) {
                limits.outage_grace_max_ms = 0;
            }
        }
        limits
    }

    /// Write the end of an outage to the log, and let the time jump. After a failure, the next attempt tries again.
    async fn end_outage(&self, end_ms: u64) {
        let (clock, local) = (&self.reports.clock, self.leadership.local);
        // A new leader knows all deadlines only once it has applied an entry of its own term.
        let applied = self.store.applied().ok().and_then(|state| state.last);
        if self.is_harmless(end_ms).await {
            if applied.is_some_and(|last| last.term == self.leadership.term()) {
                clock.end_outage(end_ms);
            }
            return;
        }
        let limits = self.outage_limits().await;
        let command = Command::from_node(local, Body::EndOutage(EndOutage { time_ms: end_ms }));
        let proposal = Proposal {
            time_ms: clock.now_ms(),
            version: self.machine_version(),
            limits,
            commands: vec![command],
        };
        let Ok(bytes) = codec::payload::encode(&proposal) else {
            return;
        };
        let write = self.raft.client_write(EncodedProposal(bytes.into()));
        let write = self.leadership.while_led_by(local, write);
        if let Some(Some(Ok(_))) = self.stop.run_until_cancelled(write).await {
            clock.end_outage(end_ms);
        }
    }

    /// Add the members to changes of nodes. The first one needs them, and only the leader knows them for certain.
    fn add_members(&self, batches: &mut [CommandBatch]) {
        for command in batches.iter_mut().flat_map(|batch| &mut batch.commands) {
            if let Body::ChangeNodes(change) = &mut command.body
                && self.store.nodes().is_none()
            {
                change.members = self.leadership.nodes();
            }
        }
    }

    /// Propose batches, or forward them to the leader. Returns `None` if none is left.
    fn start_attempt(&self, mut batches: Vec<CommandBatch>) -> Option<BoxFuture<'static, Attempt>> {
        batches.retain(|batch| !batch.is_abandoned());
        let leader = self.leadership.leader();
        if leader == Some(self.leadership.local) {
            let (clock, version) = (&self.reports.clock, self.machine_version());
            let Some(time_ms) = clock.stamp_ms() else {
                return Some(Box::pin(std::future::ready(Attempt::not_done(batches))));
            };
            let batches = refuse_unsupported(self.refuse_without_space(batches), version);
            let mut batches = mark_sent(batches);
            if batches.is_empty() {
                return None;
            }
            self.add_members(&mut batches);
            for command in batches.iter().flat_map(|batch| &batch.commands) {
                if let Body::StartNewJob(claim) = &command.body {
                    self.job_index
                        .record_taken_slot(command.origin.node, &claim.start.pool);
                }
            }
            planted!(ClaimWithoutPosition => for command in batches.iter_mut().flat_map(|batch| &mut batch.commands) {
                if let Body::StartJob(claim) = &mut command.body
                    && let Ok(Some(job)) = open_job(&*self.store, &claim.session_id, &claim.name)
                {
                    claim.position = job.position;
                }
            });
            let proposal = Proposal {
                time_ms,
                version,
                limits: self.options.limits,
                commands: Vec::new(),
            };
            let (raft, options) = (self.raft.clone(), self.options.clone());
            let clock = clock.clone();
            clock.begin_entry(time_ms);
            return Some(Box::pin(async move {
                let attempt = propose(raft, options, proposal, batches).await;
                clock.end_entry(time_ms, attempt.result.is_ok());
                attempt
            }));
        }
        let (own, forwarded): (Vec<_>, Vec<_>) =
            batches.into_iter().partition(|batch| !batch.forwarded);
        for batch in forwarded {
            batch.answer(Err(ProposeError::NoLeader { leader }));
        }
        if own.is_empty() {
            return None;
        }
        let leader = leader.and_then(|leader| Some((leader, self.leadership.address_of(leader)?)));
        let Some((leader, address)) = leader else {
            return Some(Box::pin(std::future::ready(Attempt::not_done(own))));
        };
        let (forwarder, options) = (self.forwarder.clone(), self.options.clone());
        let leadership = self.leadership.clone();
        Some(Box::pin(forward(
            forwarder, options, leadership, leader, address, own,
        )))
    }
}

/// The batches that may be proposed with this version of the state machine. A member that does not know a command
/// would stop at its entry.
pub(crate) fn refuse_unsupported(batches: Vec<CommandBatch>, version: u32) -> Vec<CommandBatch> {
    let (supported, refused): (Vec<_>, Vec<_>) = batches
        .into_iter()
        .partition(|batch| batch.since() <= version);
    for batch in refused {
        let error = unsupported(batch.since(), version);
        fail(batch, &ProposeFailure::Final(error));
    }
    supported
}

/// Mark batches as sent, and drop those that their callers have cancelled.
fn mark_sent(batches: Vec<CommandBatch>) -> Vec<CommandBatch> {
    batches
        .into_iter()
        .filter(|batch| batch.stage.mark_sent())
        .collect()
}

/// Answer the batches of an attempt. Returns those that must be retried.
fn finish_attempt(attempt: Attempt) -> Vec<CommandBatch> {
    let (index, outcomes) = match attempt.result {
        Ok(response) => response,
        Err(failure) => {
            let batches = attempt.batches.into_iter();
            return batches.filter_map(|batch| fail(batch, &failure)).collect();
        }
    };
    let mut outcomes = outcomes.into_iter();
    for batch in attempt.batches {
        let outcomes: Vec<_> = outcomes.by_ref().take(batch.commands.len()).collect();
        let is_complete = outcomes.len() == batch.commands.len();
        batch.answer(match is_complete {
            true => Ok((index, outcomes)),
            false => Err(ProposeError::Unknown(
                "the entry's outcomes are incomplete".into(),
            )),
        });
    }
    Vec::new()
}

/// Answer a batch of a failed attempt, or return it for a retry.
fn fail(mut batch: CommandBatch, failure: &ProposeFailure) -> Option<CommandBatch> {
    planted!(DenyUnknown => if let ProposeFailure::Unknown(reason) = failure {
        batch.answer(Err(ProposeError::TooLarge(reason.clone())));
        return None;
    });
    let error = match failure {
        ProposeFailure::NotDone if !batch.forwarded => {
            batch.stage.mark_not_done();
            return Some(batch);
        }
        ProposeFailure::NotDone => ProposeError::NoLeader { leader: None },
        ProposeFailure::Unknown(_) if batch.is_repeatable() && !batch.forwarded => {
            batch.stage.mark_in_doubt();
            batch.mark_repeated();
            return Some(batch);
        }
        ProposeFailure::Unknown(reason) => ProposeError::Unknown(reason.clone()),
        ProposeFailure::Final(error) if batch.stage.is_in_doubt() => {
            ProposeError::Unknown(error.to_string())
        }
        ProposeFailure::Final(error) => error.clone(),
    };
    batch.answer(Err(error));
    None
}

async fn propose(
    raft: Raft,
    options: Arc<RaftOptions>,
    mut proposal: Proposal,
    mut batches: Vec<CommandBatch>,
) -> Attempt {
    let lengths: Vec<usize> = batches.iter().map(|batch| batch.commands.len()).collect();
    proposal.commands = batches
        .iter_mut()
        .flat_map(|batch| std::mem::take(&mut batch.commands))
        .collect();
    metrics::histogram!("snakepit_raft_proposal_commands").record(proposal.commands.len() as f64);
    let encoded = codec::payload::encode(&proposal);
    // Return the commands to their batches, for a retry.
    let mut commands = proposal.commands.into_iter();
    for (batch, length) in batches.iter_mut().zip(lengths) {
        batch.commands = commands.by_ref().take(length).collect();
    }
    let result = match encoded {
        Ok(bytes) if bytes.len() > entry_bytes_max(&options) => {
            Err(ProposeFailure::Final(too_large(bytes.len(), &options)))
        }
        Ok(bytes) => raft
            .client_write(EncodedProposal(bytes.into()))
            .await
            .map_err(write_failure),
        Err(error) => Err(ProposeFailure::Final(ProposeError::TooLarge(
            error.to_string(),
        ))),
    };
    let result = result.map(|response| (response.log_id.index(), response.data.0));
    Attempt { batches, result }
}

fn write_failure(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ProposeFailure {
    match error {
        // openraft returns the last two only for writes with conditions and for changes of the members.
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(_)
            | ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(_),
        ) => ProposeFailure::NotDone,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            ProposeFailure::Unknown("the leader changed before the write was committed".into())
        }
        RaftError::Fatal(fatal) => ProposeFailure::Unknown(format!("raft has stopped: {fatal}")),
    }
}

/// Maximum size of an entry. A message to a follower may contain other entries before it, and must not exceed
/// `message_bytes_max`, because an entry that cannot be sent would stop the group.
fn entry_bytes_max(options: &RaftOptions) -> usize {
    let other_bytes = options
        .append_bytes_max
        .saturating_add(MESSAGE_OVERHEAD_BYTES);
    options
        .message_bytes_max
        .saturating_sub(other_bytes)
        .max(options.message_bytes_max / 2)
}

fn too_large(bytes: usize, options: &RaftOptions) -> ProposeError {
    ProposeError::TooLarge(format!(
        "the write has {bytes} bytes, message_bytes_max allows {} at most; hint: send less at once",
        entry_bytes_max(options)
    ))
}

fn unsupported(since: u32, version: u32) -> ProposeError {
    ProposeError::Unsupported(format!(
        "the request needs version {since} of the state machine, but not all nodes support more than {version}; \
         hint: finish the upgrade of all nodes, then retry"
    ))
}

async fn forward(
    forwarder: Forwarder,
    options: Arc<RaftOptions>,
    leadership: Leadership,
    leader: u64,
    address: NodeAddress,
    batches: Vec<CommandBatch>,
) -> Attempt {
    // The leader refuses a message that is too large. That would break the stream, and all other requests on it.
    let bytes = batches.iter().map(|batch| batch.bytes).sum();
    if bytes > entry_bytes_max(&options) {
        return Attempt {
            batches,
            result: Err(ProposeFailure::Final(too_large(bytes, &options))),
        };
    }
    // Connect before the batches are marked as sent: without a connection they are definitely not done.
    let connected = leadership.while_led_by(leader, forwarder.connect(leader, &address));
    if connected.await != Some(true) {
        return Attempt::not_done(batches);
    }
    let batches = mark_sent(batches);
    if batches.is_empty() {
        return Attempt::not_done(batches);
    }
    let commands: Vec<_> = batches.iter().flat_map(|batch| &batch.commands).collect();
    let deadline = batches.iter().filter_map(|batch| batch.deadline).min();
    let proposed = forwarder.propose(leader, &address, &commands, deadline);
    let proposed = tokio::select! {
        biased;
        proposed = proposed => proposed,
        // A leader that hands over still responds, but one whose disk or machine has failed never will.
        () = leadership.until_replaced(leader, options.lease() / 2) => {
            Ok(Err(ProposeError::Unknown("the leader was replaced before it responded".into())))
        }
    };
    let result = match proposed {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(ProposeError::Unknown(reason))) => Err(ProposeFailure::Unknown(reason)),
        Ok(Err(ProposeError::NoLeader { .. } | ProposeError::Stopping)) => {
            Err(ProposeFailure::NotDone)
        }
        Ok(Err(error)) | Err(error) => Err(ProposeFailure::Final(error)),
    };
    Attempt { batches, result }
}
