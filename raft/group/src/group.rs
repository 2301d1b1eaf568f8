//! The handle of the group.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use snakepit_machine::{Body, Command, Limits};
use snakepit_proto::peer::forward_server::ForwardServer;
use snakepit_proto::peer::raft_server::RaftServer;
use snakepit_storage::{LogStorage, LogStore, NodeAddress, StateStorage, StateStore};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Routes, RoutesBuilder};

use crate::barrier::{Consistency, ReadParts, Reads};
use crate::clock::{Clocks, ClusterClock};
use crate::divergence::Divergence;
use crate::error::TransferError;
use crate::failover::{Contacts, Failover};
use crate::job_leader::{JobLeader, REQUESTS_MAX};
use crate::link_probe::LinkProbe;
use crate::network::{Network, stalled};
use crate::options::RaftOptions;
use crate::peers::addresses::Addresses;
use crate::peers::channels::{Channels, PeerChannel, Purpose};
use crate::peers::introduction::Guard;
use crate::peers::leadership::Leadership;
use crate::peers::local_node::{LocalNode, SharedTrust, Trust};
use crate::peers::reports::Reports;
use crate::progress::Progress;
use crate::propose::eager_claim::Claimant;
use crate::propose::expiry::Sweeper;
use crate::propose::forward::Forwarder;
use crate::propose::proposer::Proposer;
use crate::propose::queue::{BatchResult, Intake, Stage};
use crate::read::Barrier;
use crate::read::applied::AppliedIndex;
use crate::read::lease::Leases;
use crate::runtime::{self, Instant, LogBackend, StateBackend, planted};
use crate::server::RaftService;
use crate::server::forward::ForwardService;
use crate::status::{GroupStatus, spare_voters};
use crate::store::job_index::JobIndex;
use crate::store::job_watch::JobWatch;
use crate::store::log::RaftLog;
use crate::store::log_size::LogSize;
use crate::store::recovery::{check_state_reaches_log, cut_wrong_log, unapplied_since_ms};
use crate::store::state::State;
use crate::store::{Raft, purge};
use crate::{PEER_MESSAGE_BYTES_MAX, ProposeError, Proposed, ReadError, StartError};

/// Time between two checks whether raft has stopped.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A message that contains only a commit index may wait for `apply_lag_max` divided by this number, because the next
/// entries carry the index too. The rest of the lag lets a follower apply entries together, so that a row that changes
/// often is written once.
const COMMIT_DELAY_DIVISOR: u32 = 10;

/// The size of the log is known to this part of its maximum.
const LOG_SIZE_PARTS: u64 = 256;

/// Time between two checks whether a snapshot is complete.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The stores of a node on disk.
#[derive(Clone)]
pub struct Stores {
    /// The log.
    pub log: Arc<LogStore>,
    /// The state.
    pub state: Arc<StateStore>,
}

pub(crate) struct Inner {
    local: LocalNode,
    pub(crate) raft: Raft,
    pub(crate) options: Arc<RaftOptions>,
    pub(crate) store: Arc<StateBackend>,
    pub(crate) leadership: Leadership,
    pub(crate) intake: Intake,
    reads: Reads,
    pub(crate) job_index: Arc<JobIndex>,
    pub(crate) job_leader: JobLeader,
    /// Set when the job runner starts.
    pub(crate) claimant: OnceLock<Claimant>,
    pub(crate) channels: Arc<Channels>,
    state: State<StateBackend>,
    pub(crate) trust: SharedTrust,
    /// See [`Group::set_sidelined`].
    pub(crate) is_sidelined: AtomicBool,
    stalled_followers: stalled::StalledFollowers,
    pub(crate) progress: std::sync::Mutex<Progress>,
    divergence: Arc<Divergence>,
    failover: Failover,
    guard: Guard,
    /// Held while the leader decides on a request that changes the nodes.
    pub(crate) admission: Mutex<()>,
    /// The last number that this node has given to a new one.
    pub(crate) last_new_id: std::sync::Mutex<u64>,
    pub(crate) stop: CancellationToken,
    stopped: CancellationToken,
}

/// This node as a member of the Raft group; cheap to clone.
#[derive(Clone)]
pub struct Group {
    pub(crate) inner: Arc<Inner>,
}

impl Group {
    /// Start Raft on this node. The caller must serve [`Group::services`] to the other nodes.
    // An `async fn` is compiled in each crate that awaits it, and this one would take all of openraft along. As a box, it is
    // compiled once, with the optimisation of this crate.
    #[inline(never)]
    pub fn start(
        local: LocalNode,
        options: RaftOptions,
        log: Arc<LogBackend>,
        store: Arc<StateBackend>,
        clocks: Arc<dyn Clocks>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::assemble(local, options, log, store, clocks))
    }

    async fn assemble(
        local: LocalNode,
        options: RaftOptions,
        log: Arc<LogBackend>,
        store: Arc<StateBackend>,
        clocks: Arc<dyn Clocks>,
    ) -> Result<Self, StartError> {
        let node_id = local.id();
        let (current, max) = (
            store.applied()?.machine_version,
            options.machine_version_max,
        );
        if current > max {
            return Err(StartError::Version { current, max });
        }
        let config = Arc::new(options.config()?);
        let options = Arc::new(options);
        let trust = SharedTrust::default();
        let (events, since_ms) = (store.clone(), unapplied_since_ms(&log, &store)?);
        let last_event_ms = Box::new(move || events.time_ms().max(since_ms));
        let clock = ClusterClock::new(node_id, clocks, last_event_ms);
        let clock = Arc::new(clock);
        let reports = Arc::new(Reports::new(clock.clone(), options.machine_version_max));
        let addresses = Arc::new(Addresses::new(store.clone()));
        addresses.hear(node_id, local.address().clone());
        let channels = Channels::new(local.clone(), reports.clone(), addresses.clone());
        let channels = Arc::new(channels);
        let guard = Guard::new(local.clone(), log.clone(), store.clone(), addresses.clone());
        let commit_delay_max = options.apply_lag_max / COMMIT_DELAY_DIVISOR;
        let state = State::new(store.clone(), options.apply_lag_max - commit_delay_max)?;
        state.skip(options.skip_entry).await;
        // Before its restart, the node may have promised a lease to a leader.
        let promise = log.vote()?.map_or(Duration::ZERO, |_| options.lease());
        let leases = Arc::new(Leases::new(options.lease(), Instant::now() + promise));
        let network = Network {
            channels: channels.clone(),
            commit_delay_max,
            trust: trust.clone(),
            leases: leases.clone(),
        };
        check_state_reaches_log(&log, &store)?;
        cut_wrong_log(&log, &store).await?;
        let log_size = LogSize::new(options.log_bytes_max / LOG_SIZE_PARTS);
        log_size.estimate(&*log)?;
        let raft_log =
            RaftLog::new(log.clone(), options.append_bytes_max).with_size(log_size.clone());
        let voted_term = raft_log.voted_term();
        let (log_writes, state_writes) = (raft_log.writes.clone(), state.writes());
        let raft = Raft::new(node_id, config, network, raft_log, state.clone())
            .await
            .map_err(|fatal| StartError::Raft(fatal.to_string()))?;
        // The proposer's source. The full metrics come later, so it could stamp a write before the clock is corrected.
        let metrics = raft.server_metrics();
        clock.set_voters_source(Box::new(move || {
            let metrics = metrics.borrow_watched();
            let is_leader = metrics.current_leader == Some(metrics.id);
            is_leader.then(|| metrics.membership_config.membership().voter_ids().collect())
        }));

        let stop = CancellationToken::new();
        let votes = raft.watch_vote_progress();
        let leadership = Leadership::new(node_id, raft.server_metrics(), votes, addresses);
        let divergence = Divergence::new(
            log,
            store.applied()?.last,
            leadership.clone(),
            channels.clone(),
            stop.clone(),
        );
        let forwarder = Forwarder::new(channels.clone());
        let (sender, queue) = mpsc::channel(options.propose_queue_max);
        let intake = Intake::new(sender, options.propose_queue_bytes_max);
        let proposer = Proposer {
            raft: raft.clone(),
            options: options.clone(),
            leadership: leadership.clone(),
            forwarder: forwarder.clone(),
            reports,
            store: store.clone(),
            job_index: state.job_index(),
            queue,
            stop: stop.clone(),
        };
        runtime::spawn(proposer.run());
        let failover = Failover {
            raft: raft.clone(),
            options: options.clone(),
            leadership: leadership.clone(),
            channels: channels.clone(),
            leases: leases.clone(),
            trust: trust.clone(),
            contacts: Contacts::default(),
            stop: stop.clone(),
        };
        runtime::spawn(failover.clone().run());
        let reads = Reads::start(ReadParts {
            raft: raft.clone(),
            leadership: leadership.clone(),
            voted_term: options.reads_with_votes.then_some(voted_term),
            leases,
            forwarder: forwarder.clone(),
            applied: state.applied_index(),
            clock: clock.clone(),
            // Opening the stream, the request and the leader's quorum check each take a round trip.
            rpc_timeout: 2 * options.lease(),
            stop: stop.clone(),
        });
        let job_index = state.job_index();
        let (finder, job_requests) = mpsc::channel(REQUESTS_MAX);
        let job_leader = JobLeader {
            finder,
            reads: reads.clone(),
            leadership: leadership.clone(),
            forwarder,
            heard: Arc::default(),
        };
        let sweeper = Sweeper {
            store: store.clone(),
            leadership: leadership.clone(),
            intake: intake.clone(),
            clock,
            stop: stop.clone(),
        };
        runtime::spawn(sweeper.run());
        runtime::spawn(purge::purge(
            raft.clone(),
            options.clone(),
            log_size,
            channels.clone(),
            stop.clone(),
        ));
        let stalled_followers = stalled::StalledFollowers::default();
        runtime::spawn(stalled::watch(
            stalled_followers.clone(),
            raft.clone(),
            options.clone(),
            channels.clone(),
            stop.clone(),
        ));
        let group = Self {
            inner: Arc::new(Inner {
                local,
                raft,
                options,
                store,
                leadership,
                intake,
                reads,
                job_index,
                job_leader,
                claimant: OnceLock::new(),

                channels,
                state,
                trust,
                is_sidelined: AtomicBool::new(false),
                stalled_followers,
                progress: Default::default(),
                divergence,
                failover,
                guard,
                admission: Mutex::default(),
                last_new_id: Default::default(),
                stop,
                stopped: CancellationToken::new(),
            }),
        };
        runtime::spawn(group.clone().follow_goal());
        runtime::spawn(group.clone().announce_moves());
        group.lead_jobs(job_requests);
        runtime::spawn(group.clone().watch_disk(log_writes, state_writes));
        runtime::spawn(group.clone().watch_replication());
        Ok(group)
    }

    /// This node and its data directory.
    pub fn local(&self) -> &LocalNode {
        &self.inner.local
    }

    /// How many healthy voters this leader has beyond the majority that it needs. Below 0, it cannot commit. 0 if this
    /// node does not lead.
    pub fn spare_voters(&self) -> i64 {
        let status = self.status();
        if status.leader != Some(status.node_id) {
            return 0;
        }
        let stalled = runtime::lock(&self.inner.stalled_followers).clone();
        let spare = spare_voters(&status.voter_sets, |node| {
            self.is_healthy(node) && !stalled.contains(&node)
        });
        match self.write_problem() {
            Some(_) => spare.min(-1),
            None => spare,
        }
    }

    pub(crate) fn link_probe(&self) -> LinkProbe {
        LinkProbe {
            channels: self.inner.channels.clone(),
            leadership: self.inner.leadership.clone(),
        }
    }

    /// The interceptor that checks the sender and the receiver of each call between nodes. All services for other nodes
    /// need it.
    pub fn guard(&self) -> Guard {
        self.inner.guard.clone()
    }

    /// A channel to another node, for calls of other services.
    pub fn channel_to(&self, node: u64, address: &NodeAddress) -> PeerChannel {
        self.inner.channels.get(node, address, Purpose::Calls)
    }

    /// Like [`Self::channel_to`], for long streams that must not hold up calls. Each number has its own connection.
    pub fn stream_channel_to(
        &self,
        node: u64,
        address: &NodeAddress,
        number: usize,
    ) -> PeerChannel {
        self.inner
            .channels
            .get(node, address, Purpose::Streams(number))
    }

    /// Report whether this node's disk is nearly full. Unless a majority of voters has space, only commands that free
    /// space are accepted.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.inner.channels.reports.set_short_of_space(is_short);
    }

    /// Whether this node leads, and accepts only commands that free space.
    pub fn is_short_of_space(&self) -> bool {
        let (leadership, own) = (&self.inner.leadership, self.local().id());
        let reports = &self.inner.channels.reports;
        leadership.leader() == Some(own) && reports.is_short_of_space(own, &leadership.voters())
    }

    /// Report that this node has all keys and segments up to a log index, except those that no responding member has.
    /// `unasked` are the members that may have these. Without any report, the log is all that counts.
    pub fn set_complete(&self, index: u64, unasked: Vec<u64>) {
        let completeness = snakepit_proto::peer::Completeness { index, unasked };
        self.inner.channels.reports.set_completeness(completeness);
    }

    /// Time since a leader has sent a message to this node; `None` if none has. Ask at least once a second.
    pub fn leader_silence(&self) -> Option<Duration> {
        let last_call = self.inner.channels.reports.last_call();
        last_call.map(|time| time.elapsed())
    }

    /// The cluster's time, milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.inner.channels.reports.clock.now_ms()
    }

    /// The services for other nodes, except for copies (see [`crate::copies`]).
    pub fn services(&self) -> Routes {
        let mut limit = PEER_MESSAGE_BYTES_MAX;
        planted!(RefuseLargeMessages => limit = self.inner.options.message_bytes_max);
        let raft = RaftService {
            raft: self.inner.raft.clone(),
            store: self.inner.store.clone(),
            applied: self.applied_index(),
            receiving: Arc::new(Mutex::default()),
            channels: self.inner.channels.clone(),
            divergence: self.inner.divergence.clone(),
            failover: self.inner.failover.clone(),
            link_probe: self.link_probe(),
            stopped: self.inner.stopped.clone(),
        };
        let forward = ForwardService {
            intake: self.inner.intake.clone(),
            reads: self.inner.reads.clone(),
            jobs: self.inner.job_leader.clone(),
            leadership: self.inner.leadership.clone(),
            channels: self.inner.channels.clone(),
            trust: self.inner.trust.clone(),
            stop: self.inner.stop.clone(),
        };
        let raft = RaftServer::new(raft)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let forward = ForwardServer::new(forward)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let guard = self.guard();
        let mut routes = RoutesBuilder::default();
        routes.add_service(InterceptedService::new(raft, guard.clone()));
        routes.add_service(InterceptedService::new(forward, guard));
        routes.routes()
    }

    /// Propose a command on any node, and wait until the leader has committed and applied it. If no leader is known,
    /// this waits for one until the deadline.
    pub fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<Proposed, ProposeError>> {
        self.propose_until(command, deadline, std::future::pending())
    }

    /// Like [`Self::propose`], but also gives up when `give_up` completes, with the same errors as at the deadline.
    pub async fn propose_until(
        &self,
        mut command: Command,
        deadline: Instant,
        give_up: impl Future<Output = ()>,
    ) -> Result<Proposed, ProposeError> {
        planted!(ForgetRequests => command.origin.request_id.clear());
        planted!(IgnoreSeen => if let Body::Commit(commit) = &mut command.body {
            commit.seen.clear();
        });
        planted!(NoFence => command.origin.call_id = command.origin.call_id.replacen("job:", "Job:", 1));
        let bytes = command.body.size_bytes();
        let claimant = self.inner.claimant.get();
        let (claim, claim_reply) = claimant.and_then(|claim| claim(&command)).unzip();
        let commands = std::iter::once(command).chain(claim).collect();
        let queued = self
            .inner
            .intake
            .enqueue_until(commands, bytes, false, Some(deadline));
        let (mut result, stage) = match queued {
            Ok((result, stage)) => (
                self.await_batch(result, &stage, deadline, give_up).await,
                Some(stage),
            ),
            Err(error) => (Err(error), None),
        };
        if let Some(reply) = claim_reply {
            reply.send(&mut result, stage.as_ref());
        }
        let (index, mut outcomes) = result?;
        match outcomes.pop() {
            // The leader has refused this command of a forwarded batch, and accepted others.
            Some(Err(refused)) if refused.is_without_space() => {
                Err(ProposeError::Exhausted(refused))
            }
            Some(Ok(snakepit_machine::Answer::Repeated(answer))) => Ok(Proposed {
                index,
                outcome: Ok(*answer),
                is_stored: true,
            }),
            Some(outcome) => Ok(Proposed {
                index,
                outcome,
                is_stored: false,
            }),
            None => Err(ProposeError::Unknown("the entry has no outcome".into())),
        }
    }

    async fn await_batch(
        &self,
        result: oneshot::Receiver<BatchResult>,
        stage: &Stage,
        deadline: Instant,
        give_up: impl Future<Output = ()>,
    ) -> BatchResult {
        let unknown = |reason: &str| Err(ProposeError::Unknown(reason.into()));
        let result = tokio::select! {
            biased;
            result = runtime::timeout_at(deadline, result) => result.map_err(drop),
            () = give_up => Err(()),
        };
        match result {
            Ok(Ok(result)) => result,
            Ok(Err(_)) if stage.cancel() => Err(ProposeError::Stopping),
            Ok(Err(_)) => unknown("this node stopped before the write was answered"),
            Err(_) if stage.cancel() => Err(ProposeError::NoLeader {
                leader: self.inner.leadership.leader(),
            }),
            Err(_) => unknown("the deadline passed before the write was answered"),
        }
    }

    /// The limits that the leader adds to proposals. A follower knows them once it has applied a proposal of this term.
    pub fn leader_limits(&self) -> Option<Limits> {
        let inner = &self.inner;
        if inner.leadership.leader() == Some(inner.leadership.local) {
            return Some(inner.options.limits);
        }
        let (term, limits) = inner.state.last_limits()?;
        (term == inner.leadership.term()).then_some(limits)
    }

    /// Wait until this node's store is up to date enough to answer a read.
    pub async fn barrier(
        &self,
        mut consistency: Consistency,
        deadline: Instant,
    ) -> Result<Barrier, ReadError> {
        planted!(ReadWithoutBarrier => consistency = Consistency::Stale);
        let reads = &self.inner.reads;
        let Ok(barrier) = runtime::timeout_at(deadline, reads.read_index(consistency)).await else {
            // No leader has confirmed the read. The known leader may be down.
            let leader = self.inner.leadership.leader();
            return Err(ReadError::NoLeader { leader });
        };
        let applied = reads.wait_until_applied(consistency, barrier?);
        let result = runtime::timeout_at(deadline, applied).await;
        let mut barrier = result.map_err(|_| ReadError::Deadline)??;
        // The rows that the read sees may be newer than the barrier.
        barrier.time_ms = barrier.time_ms.max(self.inner.store.time_ms());
        Ok(barrier)
    }

    /// The status of the group.
    pub fn status(&self) -> GroupStatus {
        let mut status = GroupStatus::of(&self.inner.raft.metrics().borrow_watched());
        // Entries that raft counts as applied may still wait in `State`.
        let applied = self.applied_index().get();
        status.applied = status.applied.map(|index| index.min(applied));
        for member in &mut status.members {
            if let Some(address) = self.inner.channels.addresses.of(member.id, None) {
                member.address = address;
            }
        }
        self.add_changes(&mut status);
        if !status.members.is_empty() {
            status.clock_offset_ms = self.clock_offset_ms();
        }
        status
    }

    /// The last applied log index, as it grows.
    pub fn applied_index(&self) -> AppliedIndex {
        self.inner.state.applied_index()
    }

    /// Subscribe to a job's changes. Read its row afterwards, so that you miss none.
    pub fn watch_job(&self, session_id: &str, name: &str) -> JobWatch {
        let demand = self.applied_index().follow();
        self.inner
            .job_index
            .watchers
            .watch(session_id, name, Some(demand))
    }

    /// Like [`Self::watch_job`], but causes no messages, so a follower may see a change only with the next heartbeat.
    pub fn watch_job_passively(&self, session_id: &str, name: &str) -> JobWatch {
        self.inner.job_index.watchers.watch(session_id, name, None)
    }

    /// Take a snapshot that covers all entries which are applied now, and wait for it. Returns the last log index of the
    /// snapshot; 0 if no entry is applied.
    pub async fn take_snapshot(&self) -> Result<u64, StartError> {
        let applied = self.applied_index().get();
        loop {
            let snapshot = self.status().snapshot.unwrap_or(0);
            if snapshot >= applied {
                return Ok(snapshot);
            }
            // openraft ignores this while an earlier snapshot is being taken, which may lack the last entries.
            let triggered = self.inner.raft.trigger().snapshot().await;
            triggered.map_err(|fatal| StartError::Raft(fatal.to_string()))?;
            runtime::sleep(SNAPSHOT_CHECK_INTERVAL).await;
        }
    }

    /// Transfer leadership if this node has it, answer all pending requests, and stop.
    pub async fn stop(&self) {
        tokio::select! {
            biased;
            transfer = self.transfer_leader(None) => if let Ok(to) = transfer {
                tracing::info!(to, "leadership was handed over");
            },
            // When a whole cluster shuts down, nobody is left to take over.
            () = self.inner.failover.until_quorum_has_stopped() => {}
        }
        self.inner.stop.cancel();
        if let Err(error) = self.inner.raft.try_shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        if let Err(error) = self.inner.state.flush().await {
            tracing::warn!(%error, "the last entries were not applied; they are applied at the next start");
        }
        self.inner.stopped.cancel();
    }

    /// Set how far this node's data can be trusted. Other nodes copy only data that is right. A node whose data is
    /// wrong no longer leads, but it still votes and stores entries, which have their own checksums.
    pub async fn set_trust(&self, trust: Trust) {
        self.inner.trust.set(trust);
        if trust != Trust::Wrong {
            return;
        }
        self.inner.raft.runtime_config().elect(false);
        match self.transfer_leader(None).await {
            Ok(to) => tracing::info!(to, "leadership was handed over"),
            Err(TransferError::NotLeader { .. }) => {}
            Err(error) => {
                tracing::warn!(%error, "leadership could not be handed over; sending no more heartbeats, so that the other nodes elect a leader");
                self.inner.raft.runtime_config().heartbeat(false);
            }
        }
    }

    /// How a leader contradicts this node's commits, if one does. The node must then serve nothing, and keep its state.
    pub fn conflict(&self) -> Option<String> {
        self.inner.divergence.conflict()
    }

    /// Wait until a quorum of other voters confirms the leader of a [`Self::conflict`]. The node must then stop for good.
    pub async fn diverged(&self) -> String {
        self.inner.divergence.until_final().await
    }

    /// The members that have stopped after [`Self::diverged`], as far as they have told this process, and this node during a conflict.
    pub fn diverged_members(&self) -> Vec<u64> {
        self.inner.divergence.diverged_members()
    }

    /// Wait until raft stops because of an error, and return the reason. The node cannot continue then. This checks the
    /// metrics periodically: a subscription to them would wake this task for every entry. Votes rarely change, and their
    /// channel closes when raft ends.
    pub async fn failed(&self) -> String {
        let metrics = self.inner.raft.metrics();
        let mut votes = self.inner.raft.watch_vote_progress();
        let mut ended = false;
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return fatal.to_string();
            }
            if let Some(failure) = self.inner.state.failure() {
                return failure.to_owned();
            }
            if ended {
                return "raft has ended".to_owned();
            }
            let change = runtime::timeout(FAILURE_CHECK_INTERVAL, votes.changed()).await;
            ended = matches!(change, Ok(Err(_)));
        }
    }
}
