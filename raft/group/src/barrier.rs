//! Read barriers. Only one request for a read index is in flight at a time. All reads that arrive meanwhile share the
//! next one.

use std::sync::Arc;
use std::time::Duration;

use openraft::ReadPolicy;
use snakepit_proto::peer::{ReadIndexRequest, ReadIndexResponse, Vouch, read_index_response};
use snakepit_storage::NodeAddress;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::clock::ClusterClock;
use crate::peers::channels::Exchange;
use crate::peers::leadership::Leadership;
use crate::propose::forward::Forwarder;
use crate::read::Barrier;
use crate::read::applied::AppliedIndex;
use crate::read::lease::Leases;
use crate::read::voted_term::VotedTerm;
use crate::store::Raft;
use crate::{ReadError, runtime};

/// Maximum number of reads that wait for a barrier.
const READERS_MAX: usize = 65_536;

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it began.
    #[default]
    Linearizable,
    /// Linearizable if the clocks of the nodes run at nearly the same speed: the read relies on the leader's lease.
    Lease,
    /// The current state of this node, which may be old.
    Stale,
}

type BarrierSender = oneshot::Sender<Result<Barrier, ReadError>>;

/// Provides read barriers; cheap to clone.
#[derive(Clone)]
pub(crate) struct Reads {
    parts: ReadParts,
    quorum: mpsc::Sender<BarrierSender>,
    lease: mpsc::Sender<BarrierSender>,
    /// For requests of other nodes, which are not forwarded again: quorum and lease.
    local: (mpsc::Sender<BarrierSender>, mpsc::Sender<BarrierSender>),
}

#[derive(Clone)]
pub(crate) struct ReadParts {
    pub(crate) raft: Raft,
    pub(crate) leadership: Leadership,
    /// `None` if the votes of reading nodes do not count.
    pub(crate) voted_term: Option<VotedTerm>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) forwarder: Forwarder,
    pub(crate) applied: AppliedIndex,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) rpc_timeout: Duration,
    pub(crate) stop: CancellationToken,
}

impl Reads {
    pub(crate) fn start(parts: ReadParts) -> Self {
        let run = |lease: bool, local: bool| {
            let (sender, receiver) = mpsc::channel(READERS_MAX);
            runtime::spawn(run_barriers(parts.clone(), receiver, lease, local));
            sender
        };
        let (quorum, stop) = (run(false, false), parts.stop.clone());
        let commits = request_commits(parts.applied.clone(), quorum.clone());
        runtime::spawn(stop.run_until_cancelled_owned(commits));
        Self {
            quorum,
            lease: run(true, false),
            local: (run(false, true), run(true, true)),
            parts,
        }
    }

    /// Request a read index from the leader. The read must then wait for [`Reads::wait_until_applied`].
    pub(crate) async fn read_index(&self, consistency: Consistency) -> Result<Barrier, ReadError> {
        let queue = match consistency {
            Consistency::Stale => {
                return Ok(Barrier {
                    index: self.parts.applied.get(),
                    time_ms: self.parts.clock.now_ms(),
                });
            }
            Consistency::Linearizable => &self.quorum,
            Consistency::Lease => &self.lease,
        };
        request_barrier(queue).await
    }

    /// Wait until this node has applied the read index.
    pub(crate) async fn wait_until_applied(
        &self,
        consistency: Consistency,
        barrier: Barrier,
    ) -> Result<Barrier, ReadError> {
        let mut applied = self.parts.applied.clone();
        let request_again = || async { Some(self.read_index(consistency).await.ok()?.index) };
        let result = applied.reach_read_index(barrier.index, request_again).await;
        let index = result.map_err(|_| ReadError::Stopping)?;
        Ok(Barrier { index, ..barrier })
    }

    /// For another node: confirm that this node is the leader. Returns the read index and the cluster's time.
    pub(crate) async fn confirm_leadership(
        &self,
        lease: bool,
        vouch: Option<Vouch>,
    ) -> Result<Barrier, ReadError> {
        if let (false, Some(vouch)) = (lease, vouch)
            && let Some(barrier) = confirm_by_votes(&self.parts, &vouch).await
        {
            return Ok(barrier);
        }
        request_barrier(if lease { &self.local.1 } else { &self.local.0 }).await
    }
}

/// Ask the leader for the commit indexes that it delays, once a caller needs them. It sends one with each read index.
async fn request_commits(applied: AppliedIndex, queue: mpsc::Sender<BarrierSender>) {
    loop {
        applied.until_commit_needed().await;
        let _ = request_barrier(&queue).await;
    }
}

async fn request_barrier(queue: &mpsc::Sender<BarrierSender>) -> Result<Barrier, ReadError> {
    let (reply, result) = oneshot::channel();
    queue.send(reply).await.map_err(|_| ReadError::Stopping)?;
    result.await.map_err(|_| ReadError::Stopping)?
}

/// Request one read index after another, each for all reads that are waiting when the request starts.
async fn run_barriers(
    mut parts: ReadParts,
    mut requests: mpsc::Receiver<BarrierSender>,
    lease: bool,
    local: bool,
) {
    let stop = parts.stop.clone();
    let mut remote = (!local).then(|| ReadIndexes::new(parts.forwarder.clone()));
    while let Some(Some(first)) = stop.run_until_cancelled(requests.recv()).await {
        let mut waiting = vec![first];
        let result = loop {
            while let Ok(next) = requests.try_recv() {
                waiting.push(next);
            }
            let result = confirm(&parts, remote.as_mut(), lease).await;
            waiting.retain(|reply| !reply.is_closed());
            if result.is_ok() || local || waiting.is_empty() || stop.is_cancelled() {
                break result;
            }
            let retry_after = parts.leadership.retry_after();
            tokio::select! {
                biased;
                () = parts.leadership.changed() => {}
                () = runtime::sleep(retry_after) => {}
                () = stop.cancelled() => {}
            }
        };
        metrics::histogram!("snakepit_raft_readers_per_barrier").record(waiting.len() as f64);
        for reply in waiting {
            let _ = reply.send(result.clone());
        }
    }
}

/// The read index and the time of the leader. If `remote` is `None`, only this node may be the leader.
async fn confirm(
    parts: &ReadParts,
    remote: Option<&mut ReadIndexes>,
    lease: bool,
) -> Result<Barrier, ReadError> {
    match (parts.leadership.leader(), remote) {
        (Some(leader), _) if leader == parts.leadership.local => {
            let time_ms = parts.clock.settled_ms();
            if lease && let Some(index) = confirm_by_lease(parts).await {
                return Ok(Barrier { index, time_ms });
            }
            match parts.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
                Ok(linearizer) => Ok(Barrier {
                    index: linearizer.read_log_id().index(),
                    time_ms,
                }),
                Err(_) => Err(ReadError::NoLeader { leader: None }),
            }
        }
        (Some(leader), Some(remote)) => match parts.leadership.address_of(leader) {
            Some(address) => {
                let vouch = parts.voted_term.as_ref().map(|voted_term| Vouch {
                    node_id: parts.leadership.local,
                    term: voted_term.get(),
                });
                let request = ReadIndexRequest { lease, vouch };
                let timeout = parts.rpc_timeout;
                let barrier = remote.request(leader, &address, request, timeout);
                let barrier = parts.leadership.while_led_by(leader, barrier).await;
                barrier.unwrap_or(Err(ReadError::NoLeader { leader: None }))
            }
            None => Err(ReadError::NoLeader {
                leader: Some(leader),
            }),
        },
        (leader, _) => Err(ReadError::NoLeader { leader }),
    }
}

/// The read index, if this node has the lease (see [`crate::read::lease`]). Otherwise `None`: then it must contact other
/// nodes, and these heartbeats get the lease for later reads.
async fn confirm_by_lease(parts: &ReadParts) -> Option<u64> {
    let (leadership, leases) = (&parts.leadership, &parts.leases);
    let term =
        leadership.own_term_if(|term, voters| leases.claim(term, leadership.local, voters))?;
    let linearizer = parts.raft.get_read_linearizer(ReadPolicy::LeaseRead).await;
    let linearizer = linearizer.ok()?;
    let read_id = linearizer.read_log_id();
    (**read_id.committed_leader_id() == term).then(|| read_id.index())
}

/// The read index and the time, if the requesting node and this one are a quorum (see [`crate::read::voted_term`]). Otherwise
/// `None`: then the leader must contact other nodes. `LeaseRead` only serves to learn whether this node is the leader,
/// and in which term. openraft answers it immediately while the lease is valid, but the result does not depend on the
/// lease.
async fn confirm_by_votes(parts: &ReadParts, vouch: &Vouch) -> Option<Barrier> {
    let pair = [vouch.node_id, parts.leadership.local];
    if !parts.leadership.are_quorum(pair) {
        return None;
    }
    let time_ms = parts.clock.settled_ms();
    let linearizer = parts.raft.get_read_linearizer(ReadPolicy::LeaseRead).await;
    let linearizer = linearizer.ok()?;
    let leader_term = **linearizer.read_log_id().committed_leader_id();
    let index = linearizer.read_log_id().index();
    (vouch.term <= leader_term).then_some(Barrier { index, time_ms })
}

type ReadIndexStream = Exchange<ReadIndexRequest, ReadIndexResponse>;

/// Requests read indexes from the leader, one after another, over a stream that stays open.
pub(crate) struct ReadIndexes {
    forwarder: Forwarder,
    open: Option<(Leader, ReadIndexStream)>,
}

/// A node and its address.
type Leader = (u64, NodeAddress);

impl ReadIndexes {
    pub(crate) fn new(forwarder: Forwarder) -> Self {
        Self {
            forwarder,
            open: None,
        }
    }

    /// Returns the index that this node must apply before it may answer a read, and the leader's time.
    pub(crate) async fn request(
        &mut self,
        leader: u64,
        address: &NodeAddress,
        request: ReadIndexRequest,
        timeout: Duration,
    ) -> Result<Barrier, ReadError> {
        let response = runtime::timeout(timeout, self.send(leader, address, request));
        match response.await {
            Ok(Ok(ReadIndexResponse {
                result: Some(read_index_response::Result::Barrier(barrier)),
            })) => Ok(Barrier {
                index: barrier.index,
                time_ms: barrier.time_ms,
            }),
            _ => Err(ReadError::NoLeader { leader: None }),
        }
    }

    /// Send a request on the open stream, or on a new one if that fails. The `vouch` of the request remains valid for
    /// the second attempt: the readers were waiting before either attempt.
    async fn send(
        &mut self,
        leader: u64,
        address: &NodeAddress,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, Status> {
        let leader = (leader, address.clone());
        if let Some((connected, stream)) = self.open.take()
            && connected == leader
            && let Ok((response, stream)) = stream.request(request).await
        {
            self.open = Some((connected, stream));
            return Ok(response);
        }
        let stream = self
            .forwarder
            .open_read_index_stream(leader.0, address)
            .await?;
        let (response, stream) = stream.request(request).await?;
        self.open = Some((leader, stream));
        Ok(response)
    }
}
