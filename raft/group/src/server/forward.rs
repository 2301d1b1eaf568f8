//! Serves proposals, read indexes and jobs to other nodes while this node is the leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use snakepit_machine::Rejection;
use snakepit_proto::peer::{self, forward_server, propose_response, read_index_response};
use snakepit_storage::codec;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::ResponseStream;
use crate::barrier::Reads;
use crate::job_leader::JobLeader;
use crate::peers::channels::Channels;
use crate::peers::leadership::Leadership;
use crate::peers::local_node::SharedTrust;
use crate::propose::forward::encode_details;
use crate::propose::queue::{BatchResult, Intake, Stage};
use crate::{Barrier, ProposeError, runtime};

/// Maximum number of responses that wait to be sent. At this limit, no more requests are read from the stream.
const RESPONSE_QUEUE: usize = 64;
/// While the node stops, a stream stays open until no request has arrived for this time. So the senders still learn
/// that their commands were not done.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// Time between two attempts to take commands back from the queue of a node that does not lead.
const TAKE_BACK_INTERVAL: Duration = Duration::from_millis(50);

/// Serves [`peer::forward_server::Forward`].
pub(crate) struct ForwardService {
    pub(crate) intake: Intake,
    pub(crate) reads: Reads,
    pub(crate) jobs: JobLeader,
    pub(crate) leadership: Leadership,
    pub(crate) channels: Arc<Channels>,
    pub(crate) trust: SharedTrust,
    /// Cancelled when the group stops. Other nodes do not close their streams, so this node must.
    pub(crate) stop: CancellationToken,
}

#[tonic::async_trait]
impl forward_server::Forward for ForwardService {
    type ProposeStream = ResponseStream<peer::ProposeResponse>;

    async fn propose(
        &self,
        request: Request<Streaming<peer::ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        let mut requests = request.into_inner();
        let (intake, stop) = (self.intake.clone(), self.stop.clone());
        let (trust, channels) = (self.trust.clone(), self.channels.clone());
        let leadership = self.leadership.clone();
        let (responses, outgoing) = mpsc::channel(RESPONSE_QUEUE);
        runtime::spawn(async move {
            while let Some(request) = next_request(&mut requests, &stop).await {
                let Ok(permit) = responses.clone().reserve_owned().await else {
                    break;
                };
                let sequence = request.sequence;
                // Other nodes will elect a new leader soon if this node's data is wrong.
                let queued = if trust.is_wrong() || is_late(&channels, &request) {
                    Err(ProposeError::NoLeader { leader: None })
                } else {
                    enqueue(&intake, request)
                };
                let leadership = leadership.clone();
                runtime::spawn(async move {
                    let mut result = match queued {
                        Ok((result, stage)) => await_result(result, &stage, leadership).await,
                        Err(error) => Err(error),
                    };
                    permit.send(Ok(peer::ProposeResponse {
                        sequence,
                        details: encode_details(&mut result),
                        result: Some(to_response(result)),
                    }));
                });
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }

    type ReadIndexStream = ResponseStream<peer::ReadIndexResponse>;

    async fn read_index(
        &self,
        request: Request<Streaming<peer::ReadIndexRequest>>,
    ) -> Result<Response<Self::ReadIndexStream>, Status> {
        let (reads, channels) = (self.reads.clone(), self.channels.clone());
        let trust = self.trust.clone();
        let responses = request.into_inner().then(move |request| {
            let (reads, channels) = (reads.clone(), channels.clone());
            let is_wrong = trust.is_wrong();
            async move {
                let request = request?;
                if is_wrong {
                    return Err(Status::unavailable("the data of this node is wrong"));
                }
                Ok(confirm(&reads, &channels, request).await)
            }
        });
        let responses = responses.take_until(self.stop.clone().cancelled_owned());
        Ok(Response::new(Box::pin(responses)))
    }

    async fn find_jobs(
        &self,
        request: Request<peer::FindJobsRequest>,
    ) -> Result<Response<peer::FindJobsResponse>, Status> {
        let found = self.jobs.find_here(request.into_inner()).await;
        let found = found.ok_or_else(|| Status::unavailable("this node suggests no jobs now"))?;
        if !found.jobs.is_empty() {
            self.channels.await_commit(found.index);
        }
        Ok(Response::new(found))
    }

    async fn keep_alive(
        &self,
        request: Request<peer::KeepAliveRequest>,
    ) -> Result<Response<peer::Barrier>, Status> {
        let confirmed = self.jobs.hear(request.into_inner().node_id);
        let Some(Some(Barrier { index, time_ms })) = self.stop.run_until_cancelled(confirmed).await
        else {
            return Err(Status::unavailable("this node does not lead a majority"));
        };
        self.channels.await_commit(index);
        Ok(Response::new(peer::Barrier { index, time_ms }))
    }
}

/// Confirm a read index for another node. That node waits until the index is applied, so the commit index must be sent
/// to it without delay.
async fn confirm(
    reads: &Reads,
    channels: &Channels,
    request: peer::ReadIndexRequest,
) -> peer::ReadIndexResponse {
    let peer::ReadIndexRequest { lease, vouch } = request;
    let result = match reads.confirm_leadership(lease, vouch).await {
        Ok(Barrier { index, time_ms }) => {
            channels.await_commit(index);
            read_index_response::Result::Barrier(peer::Barrier { index, time_ms })
        }
        Err(error) => read_index_response::Result::Failed(error.to_string()),
    };
    peer::ReadIndexResponse {
        result: Some(result),
    }
}

/// The next request; `None` at the end of the stream or after the drain time of a stopping node.
async fn next_request(
    requests: &mut Streaming<peer::ProposeRequest>,
    stop: &CancellationToken,
) -> Option<peer::ProposeRequest> {
    let drained = async {
        stop.cancelled().await;
        runtime::sleep(DRAIN_TIME).await;
    };
    tokio::select! {
        biased;
        request = requests.message() => request.ok().flatten(),
        () = drained => None,
    }
}

/// Whether a caller has stopped waiting for its commands. It may have repeated them and got the answer that they had no
/// effect. The other callers of the request repeat theirs.
fn is_late(channels: &Channels, request: &peer::ProposeRequest) -> bool {
    request.deadline_ms != 0 && channels.reports.clock.now_ms() > request.deadline_ms
}

fn enqueue(
    intake: &Intake,
    request: peer::ProposeRequest,
) -> Result<(oneshot::Receiver<BatchResult>, Stage), ProposeError> {
    let bytes = request.commands.iter().map(bytes::Bytes::len).sum();
    let commands = request.commands.iter().map(|bytes| codec::decode(bytes));
    let commands = commands.collect::<Result<_, _>>().map_err(|error| {
        // If this answered that there is no leader, the sender would repeat the commands, and its other writes would wait.
        ProposeError::Exhausted(Rejection::exhausted(format!(
            "the leader cannot read this request: {error}; hint: run the same release on all nodes"
        )))
    })?;
    intake.enqueue(commands, bytes, true)
}

/// Wait for the result of commands in the queue. Without leadership, the queue waits for the leader. The leader's queue
/// may still wait for this node, so the commands must not wait for their turn.
async fn await_result(
    mut result: oneshot::Receiver<BatchResult>,
    stage: &Stage,
    mut leadership: Leadership,
) -> BatchResult {
    loop {
        let leader = leadership.leader();
        let is_leader = leader == Some(leadership.local);
        if !is_leader && stage.cancel() {
            return Err(ProposeError::NoLeader { leader });
        }
        tokio::select! {
            biased;
            result = &mut result => return result.unwrap_or(Err(ProposeError::Stopping)),
            () = leadership.changed() => {}
            () = runtime::sleep(TAKE_BACK_INTERVAL), if !is_leader => {}
        }
    }
}

fn to_response(result: BatchResult) -> propose_response::Result {
    use propose_response::Result as ProposeResult;
    match result {
        Ok((index, outcomes)) => {
            let encoded = outcomes
                .iter()
                .map(|outcome| codec::encode(outcome).map(Into::into));
            match encoded.collect::<Result<Vec<_>, _>>() {
                Ok(outcomes) => ProposeResult::Proposed(peer::Proposed { index, outcomes }),
                Err(error) => ProposeResult::Unknown(error.to_string()),
            }
        }
        Err(ProposeError::NoLeader { leader }) => ProposeResult::NotLeader(peer::NotLeader {
            leader_id: leader.unwrap_or(0),
        }),
        Err(ProposeError::Stopping) => ProposeResult::NotLeader(peer::NotLeader { leader_id: 0 }),
        Err(ProposeError::Unknown(reason)) => ProposeResult::Unknown(reason),
        Err(ProposeError::Unsupported(reason)) => ProposeResult::Unsupported(reason),
        Err(error @ (ProposeError::Exhausted(_) | ProposeError::TooLarge(_))) => {
            ProposeResult::Refused(error.to_string())
        }
    }
}
