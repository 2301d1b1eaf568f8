//! Requests of auditors: stored events, digests, proofs and rows.

use futures_util::{StreamExt as _, TryStreamExt as _};
use snakepit_machine::Event;
use snakepit_proto::cluster::archive_events_request::Through;
use snakepit_proto::cluster::{
    ArchiveEventsRequest, BasePart, DigestRequest, DigestResponse, EventFilter,
    GetCheckpointRequest, GetCheckpointResponse, ListBasesRequest, ListSegmentsRequest,
    LogBackupRequest, ProveConsistencyRequest, ProveConsistencyResponse, ProveInclusionRequest,
    ProveInclusionResponse, ReadBaseRequest, ReadEventsRequest, ReadRowsRequest, RowBytes, Segment,
    StoredEvent, audit_client::AuditClient as Audit,
};
use tonic::Streaming;

use crate::attempt::FailedAttempt;
use crate::call::rpc;
use crate::error::Result;
use crate::resumable::{ItemStream, Resumable, stream_of};
use crate::{Client, ClientError, Moment};

/// Events in order. The stream ends after the requested events. With `follow`, it never ends.
pub type EventStream = ItemStream<StoredEvent>;
/// The bytes of a base, in parts.
pub type BaseStream = ItemStream<BasePart>;

/// Selects events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// First position. 0 and 1 both start at the first event.
    pub from: u64,
    /// Maximum number of events; 0 for no limit.
    pub limit: u64,
    /// Only events of this session; empty for all.
    pub session: String,
    /// Continue with new events.
    pub follow: bool,
    /// Last position; 0 for no limit.
    pub to: u64,
    /// Only events that match this filter.
    pub filter: EventFilter,
    /// Only the journal events of this call; empty for all events.
    pub journal_of: String,
    /// The hash of the event before `from`; empty if it is unknown. Reading fails if a restore has replaced that event.
    pub previous_hash: Vec<u8>,
    /// With `session`, also the events of no session that record its calls.
    pub with_calls: bool,
}

impl EventQuery {
    /// The events from `from` through `to`. 0 leaves that end open.
    pub fn range(from: u64, to: u64) -> Self {
        Self {
            from,
            to,
            ..Self::default()
        }
    }

    /// All events of a session.
    pub fn of_session(id: &str) -> Self {
        Self::default().in_session(id)
    }

    /// Keep only the events of a session.
    #[must_use]
    pub fn in_session(mut self, id: &str) -> Self {
        self.session = id.to_owned();
        self
    }

    /// Keep only the events of a tool call, including its changes.
    #[must_use]
    pub fn in_call(mut self, id: &str) -> Self {
        self.filter.call_id = id.to_owned();
        self
    }

    /// Return at most this many events.
    #[must_use]
    pub fn with_limit(self, limit: u64) -> Self {
        Self { limit, ..self }
    }
}

/// Decode a stored event.
///
/// # Errors
///
/// `Data` if it is damaged.
pub fn decode_event(stored: &StoredEvent) -> Result<Event> {
    let event = snakepit_proto::events::decode(&stored.event);
    event.map_err(|error| ClientError::Data(error.to_string().into()))
}

impl Client {
    /// Read stored events in order. If a node fails, the stream continues on a different node after the last event.
    /// It fails if a restore has replaced that event.
    pub fn read_events(&self, query: EventQuery) -> EventStream {
        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        let events = stream_of(self, query);
        if limit == 0 {
            return events;
        }
        Box::pin(events.take(limit))
    }

    /// Search stored events backwards from `query.to`. Returns them, the newest first, and `to` for the next search if
    /// earlier events may match too. One search reads a limited number of events, so it may find none.
    pub async fn newest_events(
        &self,
        query: EventQuery,
    ) -> Result<(Vec<StoredEvent>, Option<u64>)> {
        let request = ReadEventsRequest {
            newest_first: true,
            ..query.into()
        };
        let events = self.open_stream(request, rpc!(Audit::read_events)).await?;
        let mut events: Vec<_> = self.without_failover(events).try_collect().await?;
        let next = events.pop_if(|last| last.event.is_empty());
        Ok((events, next.map(|next| next.position)))
    }

    /// Get the position, the chain head and the digest of all rows of the current node at one log index. The node first
    /// waits until it has applied `at_least_index`.
    pub async fn digest(&self, at_least_index: u64) -> Result<DigestResponse> {
        let request = DigestRequest { at_least_index };
        self.long_read(request, rpc!(Audit::digest)).await
    }

    /// Get the head of the tree of the first `size` events, or of all events if `size` is 0. It is signed if the
    /// current node has the key of the cluster.
    ///
    /// # Errors
    ///
    /// `Invalid` if the log has fewer events.
    pub async fn checkpoint(&self, size: u64) -> Result<GetCheckpointResponse> {
        let request = GetCheckpointRequest {
            size,
            session_id: String::new(),
            knows_removals: true,
        };
        self.long_read(request, rpc!(Audit::get_checkpoint)).await
    }

    /// Get the checkpoint of all events, with the statement that the receipt of a session needs.
    ///
    /// # Errors
    ///
    /// `NotFound` if the session has never existed.
    pub async fn session_checkpoint(&self, session_id: &str) -> Result<GetCheckpointResponse> {
        let request = GetCheckpointRequest {
            size: 0,
            session_id: session_id.to_owned(),
            knows_removals: true,
        };
        self.long_read(request, rpc!(Audit::get_checkpoint)).await
    }

    /// Archive events up to a moment: move them to segments, and delete them from the stores of all nodes. Returns the
    /// new segments. There are none if all these events were archived before.
    ///
    /// # Errors
    ///
    /// `Invalid` if the moment is not in the log.
    pub async fn archive_events(&self, through: Moment) -> Result<Vec<Segment>> {
        let request = ArchiveEventsRequest {
            through: match through {
                Moment::Now => None,
                Moment::Position(position) => Some(Through::Position(position)),
                Moment::TimeMs(time_ms) => Some(Through::TimeMs(time_ms)),
            },
        };
        let answer = self.long_write(request, rpc!(Audit::archive_events));
        Ok(answer.await?.value.segments)
    }

    /// List the archive segments. Returns the id of the node, and its status for each segment.
    pub async fn segments(&self) -> Result<(u64, Vec<Segment>)> {
        let request = ListSegmentsRequest {};
        let response = self.long_read(request, rpc!(Audit::list_segments)).await?;
        Ok((response.node_id, response.segments))
    }

    /// Record in the log that the events up to a position were copied, so that the cluster knows its last backup.
    ///
    /// # Errors
    ///
    /// `Invalid` if the log has no such event.
    pub async fn log_backup(&self, request: LogBackupRequest) -> Result<()> {
        self.write(request, rpc!(Audit::log_backup)).await?;
        Ok(())
    }

    /// Prove that an event is in the tree of the first `size` events, or of all events if `size` is 0.
    pub async fn prove_inclusion(
        &self,
        position: u64,
        size: u64,
    ) -> Result<ProveInclusionResponse> {
        let request = ProveInclusionRequest { position, size };
        self.long_read(request, rpc!(Audit::prove_inclusion)).await
    }

    /// Prove that the tree of `old_size` events is the beginning of the tree of `new_size` events, or of all events if
    /// it is 0.
    pub async fn prove_consistency(
        &self,
        old_size: u64,
        new_size: u64,
    ) -> Result<ProveConsistencyResponse> {
        let request = ProveConsistencyRequest { old_size, new_size };
        self.long_read(request, rpc!(Audit::prove_consistency))
            .await
    }

    /// The names of the bases in the cluster's archive, by position.
    pub async fn bases(&self) -> Result<Vec<String>> {
        let answer = self.read(ListBasesRequest {}, rpc!(Audit::list_bases));
        Ok(answer.await?.value.names)
    }

    /// Read a base. Without a name, it is one of the current state, or nothing unless events are lost.
    ///
    /// # Errors
    ///
    /// `NotFound` if it belongs to another history.
    pub async fn read_base(&self, name: &str) -> Result<BaseStream> {
        let request = ReadBaseRequest {
            name: name.to_owned(),
        };
        let parts = self.open_stream(request, rpc!(Audit::read_base)).await?;
        Ok(self.without_failover(parts))
    }

    /// Read all rows of the current node at one log index.
    pub async fn read_rows(&self) -> Result<ItemStream<RowBytes>> {
        let request = ReadRowsRequest {};
        let rows = self.open_stream(request, rpc!(Audit::read_rows)).await?;
        Ok(self.without_failover(rows))
    }

    /// Wrap a stream that cannot continue on another node.
    fn without_failover<T: Send + 'static>(&self, messages: Streaming<T>) -> ItemStream<T> {
        let endpoint = self.endpoint();
        let error = move |status| FailedAttempt::from_status(&endpoint, &status).error;
        Box::pin(messages.map_err(error))
    }
}

impl From<EventQuery> for ReadEventsRequest {
    fn from(query: EventQuery) -> Self {
        Self {
            from_position: query.from,
            limit: query.limit,
            session_id: query.session,
            follow: query.follow,
            to_position: query.to,
            filter: Some(query.filter),
            journal_of: query.journal_of,
            newest_first: false,
            with_previous: query.follow && query.previous_hash.is_empty(),
            previous_hash: query.previous_hash.into(),
            with_calls: query.with_calls,
        }
    }
}

impl Resumable for EventQuery {
    type Message = StoredEvent;
    type Item = StoredEvent;

    async fn open(&mut self, client: &Client) -> Result<Streaming<StoredEvent>> {
        let request = ReadEventsRequest::from(self.clone());
        client.open_stream(request, rpc!(Audit::read_events)).await
    }

    fn receive(&mut self, event: StoredEvent) -> Result<Option<StoredEvent>> {
        self.from = event.position + 1;
        self.previous_hash = event.hash.to_vec();
        // A message without an event answers `with_previous`.
        Ok((!event.event.is_empty()).then_some(event))
    }

    fn is_finite(&self) -> bool {
        !self.follow || self.to > 0
    }
}
