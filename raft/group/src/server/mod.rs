//! Serves the Raft requests of other nodes: log entries, votes and snapshots. `forward` serves their requests to
//! the leader.

pub(crate) mod forward;

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use futures_util::{Stream, StreamExt};
use openraft::raft::{TransferLeaderRequest, VoteResponse};
use snakepit_proto::peer::{self, raft_server};
use snakepit_storage::snapshot::bytes_received;
use snakepit_storage::{SnapshotManifest, StateStorage};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::divergence::Divergence;
use crate::failover::Failover;
use crate::link_probe::LinkProbe;
use crate::peers::channels::Channels;
use crate::read::applied::AppliedIndex;
use crate::runtime::{self, StateBackend};
use crate::store::Raft;
use crate::store::convert::{self, wire};
use crate::store::snapshot_parts::{self, disk_error, invalid};
use crate::types::{Snapshot, TypeConfig};

/// A stream of responses to another node.
pub(crate) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Serves [`peer::raft_server::Raft`].
pub(crate) struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) store: Arc<StateBackend>,
    pub(crate) applied: AppliedIndex,
    /// Held while a snapshot is received and installed, even if the sender disconnects. Only one snapshot is received
    /// at a time.
    pub(crate) receiving: Arc<Mutex<()>>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) divergence: Arc<Divergence>,
    pub(crate) failover: Failover,
    pub(crate) link_probe: LinkProbe,
    /// Cancelled when raft has stopped and all requests are answered. An idle leader does not close its stream, so this
    /// node must.
    pub(crate) stopped: CancellationToken,
}

impl RaftService {
    fn vote_response(
        &self,
        result: Result<VoteResponse<TypeConfig>, impl std::fmt::Display>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        let response = result.map_err(stopped)?;
        let report = self.channels.reports.own();
        Ok(Response::new(wire::vote_response(&response, report)))
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft has stopped: {error}"))
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    type AppendStream = ResponseStream<peer::AppendResponse>;

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        // An invalid message ends the stream. The leader then opens a new one.
        let (applied, reports) = (self.applied.clone(), self.channels.reports.clone());
        let mut stream = self.failover.stream();
        let (divergence, refusal) = (self.divergence.clone(), Arc::new(OnceLock::new()));
        let last_response = refusal.clone();
        let requests = tokio_stream::StreamExt::map_while(request.into_inner(), move |message| {
            let message = message.ok()?;
            let sender = wire::to_vote_record(message.vote.unwrap_or_default());
            let admitted = divergence.admit(sender, wire::named_entries(&message));
            admitted.map_err(|status| refusal.set(status)).ok()?;
            stream.receive(&message);
            let time_ms = message.time_ms;
            let request = wire::from_append(message)
                .inspect_err(|error| tracing::error!(%error, "invalid append request"))
                .ok()?;
            reports.clock.adopt(sender.term, time_ms);
            reports.record_call();
            // A heartbeat can carry a commit index beyond the entries that it confirms.
            let last = request.entries.last().map(|entry| entry.log_id);
            let commit = request.leader_commit.min(last.or(request.prev_log_id));
            applied.expect_commit(commit.map_or(0, |id| id.index()));
            Some(request)
        });
        let requests = requests.take_until(self.stopped.clone().cancelled_owned());
        let (applied, reports) = (self.applied.clone(), self.channels.reports.clone());
        let leases = self.failover.leases.clone();
        let results = self
            .raft
            .stream_append(requests)
            .map(move |result| match result {
                Ok(result) => {
                    let matched = result.as_ref().ok().copied().flatten();
                    let eager = applied.acknowledge(matched.map_or(0, |id| id.index()));
                    let released_term = leases.released_term();
                    Ok(wire::appended(&result, eager, reports.own(), released_term))
                }
                Err(fatal) => Err(stopped(fatal)),
            });
        // Without an error, the leader would open its next stream without a backoff.
        let refusal = std::iter::once(last_response).filter_map(|it| it.get().cloned().map(Err));
        let results = results.chain(futures_util::stream::iter(refusal));
        let results = results.take_until(self.stopped.clone().cancelled_owned());
        Ok(Response::new(Box::pin(results)))
    }

    async fn vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        let mut request = request.into_inner();
        // The mark of a transfer makes openraft skip its wait after the last message of the leader.
        let term = request.vote.map_or(0, |vote| vote.term);
        request.leadership_transfer =
            request.leadership_transfer || self.failover.release_for(term);
        let leader = self.failover.leadership.leader();
        let request = wire::from_vote_request(request, leader).map_err(invalid)?;
        self.vote_response(self.raft.vote(request).await)
    }

    async fn pre_vote(
        &self,
        request: Request<peer::VoteRequest>,
    ) -> Result<Response<peer::VoteResponse>, Status> {
        let request = wire::from_vote_request(request.into_inner(), None).map_err(invalid)?;
        self.vote_response(self.raft.pre_vote(request).await)
    }

    async fn transfer_leader(
        &self,
        request: Request<peer::TransferLeaderRequest>,
    ) -> Result<Response<peer::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        if request.to == self.channels.local.id() && self.channels.links.is_giving_way() {
            return Ok(Response::new(peer::TransferLeaderResponse {
                accepted: false,
                reason: "its large messages don't reach a quorum".into(),
            }));
        }
        let from = wire::from_vote(request.from).map_err(invalid)?;
        let transfer =
            TransferLeaderRequest::new(from, request.to, request.last.map(wire::from_id));
        let result = self
            .raft
            .handle_transfer_leader(transfer)
            .await
            .map_err(stopped)?;
        let reason = result
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        Ok(Response::new(peer::TransferLeaderResponse {
            accepted: result.is_ok(),
            reason,
        }))
    }

    async fn check_leader(
        &self,
        request: Request<peer::CheckLeaderRequest>,
    ) -> Result<Response<peer::CheckLeaderResponse>, Status> {
        let has_links = self.link_probe.allows_leading(&request).await;
        let answer = self.failover.answer(request.into_inner().term).await;
        let mut answer = answer.ok_or_else(|| stopped("the node is stopping"))?;
        answer.may_lead &= has_links;
        Ok(Response::new(answer))
    }

    async fn acknowledged(
        &self,
        request: Request<peer::AcknowledgedRequest>,
    ) -> Result<Response<peer::AcknowledgedResponse>, Status> {
        self.link_probe.notice(request.get_ref());
        let index = self
            .channels
            .acknowledged_by(&request.into_inner().incarnation);
        let report = Some(self.channels.reports.own());
        Ok(Response::new(peer::AcknowledgedResponse { index, report }))
    }

    async fn report_divergence(
        &self,
        request: Request<peer::DivergenceReport>,
    ) -> Result<Response<peer::DivergenceResponse>, Status> {
        self.divergence.record_report(request.into_inner().node_id);
        Ok(Response::new(peer::DivergenceResponse {}))
    }

    async fn offer_snapshot(
        &self,
        request: Request<peer::SnapshotOffer>,
    ) -> Result<Response<peer::SnapshotWants>, Status> {
        let _guard = self.receiving.lock().await;
        let manifest = SnapshotManifest::decode(&request.into_inner().manifest).map_err(invalid)?;
        let store = self.store.clone();
        let files = runtime::blocking(move || missing_files(&store, &manifest))
            .await
            .map_err(disk_error)?;
        Ok(Response::new(peer::SnapshotWants { files }))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotPart>>,
    ) -> Result<Response<peer::SnapshotResult>, Status> {
        let guard = self.receiving.clone().lock_owned().await;
        let received = snapshot_parts::receive(&*self.store, &mut request.into_inner()).await?;
        let vote = wire::from_vote(received.vote).map_err(invalid)?;
        let manifest = received.manifest;
        let sender = convert::vote_record(&vote);
        self.divergence.admit(sender, manifest.last.into_iter())?;
        // The id of a later entry says nothing about this node's commits, but the snapshot's events do.
        let (store, folder) = (self.store.clone(), received.folder.clone());
        let missing = runtime::blocking(move || Ok(store.event_missing_from(&folder)));
        if let Some(position) = missing.await.map_err(disk_error)? {
            let evidence = format!("has an event {position} that the leader's snapshot lacks");
            return Err(self.divergence.refuse(sender, &evidence));
        }
        let snapshot = Snapshot {
            meta: convert::snapshot_meta(&manifest.state()).map_err(invalid)?,
            snapshot: manifest.reference(&received.folder),
        };
        tracing::info!(
            snapshot = manifest.id,
            bytes = manifest.bytes(),
            "a snapshot was received"
        );
        // If the sender disconnects, this function is dropped, but the installation continues in its own task. Until it
        // ends, no other snapshot may be received, and this one must not be reported as installed.
        let raft = self.raft.clone();
        let installation = runtime::spawn(async move {
            let _guard = guard;
            raft.install_full_snapshot(vote, snapshot).await
        });
        let response = installation.await.map_err(disk_error)?.map_err(stopped)?;
        let installed = response.vote <= vote;
        Ok(Response::new(peer::SnapshotResult {
            vote: Some(wire::vote(&response.vote)),
            installed,
            reason: if installed {
                String::new()
            } else {
                "there is a newer leader".into()
            },
        }))
    }
}

/// The files of a snapshot that are missing or incomplete, with the offset from which each must be sent.
fn missing_files(
    store: &StateBackend,
    manifest: &SnapshotManifest,
) -> std::io::Result<Vec<peer::snapshot_wants::Want>> {
    store.reuse_received(manifest)?;
    let staging_folder = store.staging(&manifest.id)?;
    let mut wants = Vec::new();
    for file in &manifest.files {
        let offset = bytes_received(&staging_folder, &file.name)?;
        if offset < file.bytes || file.bytes == 0 {
            wants.push(peer::snapshot_wants::Want {
                name: file.name.clone(),
                offset,
            });
        }
    }
    Ok(wants)
}
