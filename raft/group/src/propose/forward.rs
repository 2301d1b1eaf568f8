//! Forwards commands to the leader over one long-lived stream, and opens streams for read indexes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{Answer, Command, Details, Reason, Rejection};
use snakepit_proto::peer::forward_client::ForwardClient;
use snakepit_proto::peer::{self, propose_response};
use snakepit_storage::{NodeAddress, codec};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::peers::channels::{Channels, Exchange, PeerChannel, Purpose};
use crate::propose::queue::BatchResult;
use crate::runtime::{self, Instant, lock};
use crate::{PEER_MESSAGE_BYTES_MAX, ProposeError};

/// Maximum number of requests that wait to be sent.
const STREAM_QUEUE: usize = 64;
/// Maximum time to open the stream.
const OPEN_TIMEOUT: Duration = Duration::from_millis(1_000);

type SharedPending = Arc<Mutex<Pending>>;

/// The requests of one stream that have no response yet.
#[derive(Debug, Default)]
struct Pending {
    last_sequence: u64,
    replies: BTreeMap<u64, oneshot::Sender<BatchResult>>,
    is_broken: bool,
}

#[derive(Clone, Debug)]
struct Stream {
    requests: mpsc::Sender<peer::ProposeRequest>,
    pending: SharedPending,
}

/// Sends requests to the leader; cheap to clone.
#[derive(Clone)]
pub(crate) struct Forwarder {
    channels: Arc<Channels>,
    streams: Arc<tokio::sync::Mutex<BTreeMap<(u64, NodeAddress), Stream>>>,
}

fn no_leader() -> ProposeError {
    ProposeError::NoLeader { leader: None }
}

impl Forwarder {
    pub(crate) fn new(channels: Arc<Channels>) -> Self {
        Self {
            channels,
            streams: Arc::default(),
        }
    }

    pub(crate) fn client(&self, leader: u64, address: &NodeAddress) -> ForwardClient<PeerChannel> {
        ForwardClient::new(self.channels.get(leader, address, Purpose::Forward))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    /// Connect to the leader unless there is a connection. Returns whether this succeeds.
    pub(crate) async fn connect(&self, leader: u64, address: &NodeAddress) -> bool {
        self.stream(leader, address).await.is_some()
    }

    /// Propose commands on the leader, which refuses them after the deadline. The outer error means that they cannot be
    /// encoded, so a retry would fail too.
    pub(crate) async fn propose(
        &self,
        leader: u64,
        address: &NodeAddress,
        commands: &[&Command],
        deadline: Option<Instant>,
    ) -> Result<BatchResult, ProposeError> {
        let commands = commands
            .iter()
            .map(|command| codec::encode(*command).map(Into::into))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| ProposeError::TooLarge(error.to_string()))?;
        let Some(stream) = self.stream(leader, address).await else {
            return Ok(Err(no_leader()));
        };
        let (reply, result) = oneshot::channel();
        let sequence = {
            let mut pending = lock(&stream.pending);
            if pending.is_broken {
                return Ok(Err(no_leader()));
            }
            pending.last_sequence += 1;
            let sequence = pending.last_sequence;
            pending.replies.insert(sequence, reply);
            sequence
        };
        if stream
            .requests
            .send(peer::ProposeRequest {
                sequence,
                commands,
                deadline_ms: deadline.map_or(0, |deadline| self.cluster_time_ms(deadline)),
            })
            .await
            .is_err()
        {
            lock(&stream.pending).replies.remove(&sequence);
            return Ok(Err(no_leader()));
        }
        Ok(result.await.unwrap_or_else(|_| {
            self.channels.links.suspect();
            Err(ProposeError::Unknown(
                "the connection to the leader broke".into(),
            ))
        }))
    }

    /// The cluster's time at a moment in the future.
    fn cluster_time_ms(&self, at: Instant) -> u64 {
        let remaining = at - Instant::now().min(at);
        let remaining_ms = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
        let now_ms = self.channels.reports.clock.now_ms();
        now_ms.saturating_add(remaining_ms)
    }

    /// The open stream to the leader, or a new one.
    async fn stream(&self, leader: u64, address: &NodeAddress) -> Option<Stream> {
        let mut streams = self.streams.lock().await;
        let key = (leader, address.clone());
        if let Some(stream) = streams.get(&key)
            && !lock(&stream.pending).is_broken
        {
            return Some(stream.clone());
        }
        streams.remove(&key);
        let (requests, outgoing) = mpsc::channel(STREAM_QUEUE);
        let mut client = self.client(leader, address);
        let opened =
            runtime::timeout(OPEN_TIMEOUT, client.propose(ReceiverStream::new(outgoing))).await;
        let mut responses = opened.ok()?.ok()?.into_inner();
        let pending = SharedPending::default();
        let stream = Stream {
            requests,
            pending: pending.clone(),
        };
        streams.insert(key, stream.clone());
        runtime::spawn(async move {
            while let Ok(Some(response)) = responses.message().await {
                let reply = lock(&pending).replies.remove(&response.sequence);
                if let Some(reply) = reply {
                    let result = result_of(response.result);
                    let _ = reply.send(restore_details(result, &response.details));
                }
            }
            let mut pending = lock(&pending);
            pending.is_broken = true;
            // Dropping a reply channel reports an unknown outcome to its caller.
            pending.replies.clear();
        });
        Some(stream)
    }

    /// Open a stream for read index requests to the leader.
    pub(crate) async fn open_read_index_stream(
        &self,
        leader: u64,
        address: &NodeAddress,
    ) -> Result<Exchange<peer::ReadIndexRequest, peer::ReadIndexResponse>, Status> {
        let mut client = self.client(leader, address);
        Exchange::open(|requests| async move { client.read_index(requests).await }).await
    }
}

fn result_of(result: Option<propose_response::Result>) -> BatchResult {
    match result {
        Some(propose_response::Result::Proposed(proposed)) => {
            let outcomes = proposed
                .outcomes
                .iter()
                .map(|bytes| codec::decode(bytes))
                .collect::<Result<_, _>>();
            let outcomes = outcomes.map_err(|error| ProposeError::Unknown(error.to_string()))?;
            Ok((proposed.index, outcomes))
        }
        Some(propose_response::Result::NotLeader(other)) => Err(ProposeError::NoLeader {
            leader: (other.leader_id != 0).then_some(other.leader_id),
        }),
        Some(propose_response::Result::Refused(reason)) => {
            Err(ProposeError::Exhausted(Rejection::exhausted(reason)))
        }
        Some(propose_response::Result::Unknown(reason)) => Err(ProposeError::Unknown(reason)),
        Some(propose_response::Result::Unsupported(reason)) => {
            Err(ProposeError::Unsupported(reason))
        }
        None => Err(ProposeError::Unknown(
            "the leader's response is empty".into(),
        )),
    }
}

/// The details of all rejections in a result. They are sent beside it, because encoded outcomes have no field for them.
pub(crate) fn encode_details(result: &mut BatchResult) -> Vec<String> {
    if let Err(ProposeError::TooLarge(_)) = result {
        let details = Details {
            reason: Some(Reason::TooLarge),
            ..Details::default()
        };
        return vec![details.encode()];
    }
    let all = rejections(result).into_iter().map(|it| it.known_details);
    all.map(|details| details.map(Details::encode).unwrap_or_default())
        .collect()
}

/// Give the rejections in a result their details back.
fn restore_details(mut result: BatchResult, details: &[String]) -> BatchResult {
    let mut details = details.iter();
    for rejection in rejections(&mut result) {
        rejection.known_details = details.next().and_then(|text| Details::decode(text));
    }
    result.map_err(|error| match error {
        // The protocol has one case for both errors.
        ProposeError::Exhausted(refused) if refused.details().reason == Some(Reason::TooLarge) => {
            ProposeError::TooLarge(refused.message)
        }
        error => error,
    })
}

fn rejections(result: &mut BatchResult) -> Vec<&mut Rejection> {
    let mut found = Vec::new();
    match result {
        Ok((_, outcomes)) => {
            for outcome in outcomes {
                match outcome {
                    Err(rejection) => found.push(rejection),
                    Ok(Answer::VariablesSet { refused, .. }) => found.extend(refused.values_mut()),
                    Ok(_) => {}
                }
            }
        }
        Err(ProposeError::Exhausted(rejection)) => found.push(rejection),
        Err(_) => {}
    }
    found
}
