//! What the log says about a tool call. It has either the start and the end of a call, or a single record.

use futures_util::TryStreamExt as _;
use prost::Message as _;
use serde_json::{Map, Value as Json};
use snakepit_client::{Client, EventQuery};
use snakepit_machine::{CallRecord, Event, Payload, SEALED_PREFIX};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::values;

use crate::source::decoded;
use crate::{Result, value_json};

/// The journal of one call.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    /// The outcome is empty until the call has ended.
    pub call: CallRecord,
    /// Whether the log says that the node has verified the caller. Single records never do.
    pub is_verified: bool,
    /// Position of the event with the start; 0 if there is none.
    pub start_position: u64,
    /// Position of the event with the end; 0 if there is none.
    pub end_position: u64,
    /// The request that has written the end together with the changes of an atomic tool; empty if there is none.
    pub commit_id: String,
    /// The node that has received the call.
    pub origin: u64,
    /// The encoded request and response; empty unless the call is journaled in full.
    pub arguments: Vec<u8>,
    /// See `arguments`.
    pub result: Vec<u8>,
    /// Number of chunks of a stream.
    pub chunks: u64,
}

/// Arguments as text, such as `mode="fast", rate=0.5`.
pub fn arguments_text(arguments: &Map<String, Json>) -> String {
    let pairs = arguments
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

impl Journal {
    /// The encoded request, if the log has it and it is not encrypted.
    pub fn request(&self) -> Option<&[u8]> {
        let is_sealed = self.call.session_id.starts_with(SEALED_PREFIX);
        (!self.arguments.is_empty() && !is_sealed).then_some(&self.arguments)
    }

    /// The arguments by name, if the log has them.
    pub fn named_arguments(&self) -> Option<Map<String, Json>> {
        let request = ExecuteToolRequest::decode(self.request()?).ok()?;
        let arguments = request.parameters.iter().map(|(name, any)| {
            let payload = request.binary_parameters.get(name).cloned();
            let value = values::decode(any, &payload.unwrap_or_default());
            (name.clone(), value_json(&value.unwrap_or_default()))
        });
        Some(arguments.collect())
    }

    /// Add the next event of the call with this id.
    pub fn add(&mut self, call_id: &str, event: Event) {
        let call = &mut self.call;
        match event.payload {
            Payload::CallStarted(start) => {
                (call.call_id, call.session_id) = (start.call_id, start.of_session);
                (call.pool, call.tool, call.tool_version) =
                    (start.pool, start.tool, start.tool_version);
                (call.principal, call.started_ms) = (event.principal.name, event.time_ms);
                call.arguments_digest = start.arguments_digest;
                self.is_verified = event.principal.verified;
                (self.start_position, self.origin) = (event.position, event.cause.node);
                self.arguments = start.arguments;
            }
            Payload::CallEnded(end) => {
                if call.pool.is_empty() {
                    call.pool = end.pool;
                }
                (call.worker, call.node) = (end.worker, end.node);
                (call.outcome, call.error_type) = (end.outcome, end.error_type);
                (call.duration_us, call.queued_us) = (end.duration_us, end.queued_us);
                (call.reads, call.reads_left_out) = (end.reads, end.reads_left_out);
                call.result_digest = end.result_digest;
                (self.result, self.chunks) = (end.result, end.chunks);
                self.end_position = event.position;
                if event.cause.call_id == call_id {
                    self.commit_id = event.cause.request_id;
                }
            }
            Payload::CallsRecorded(records) => {
                if let Some(record) = records
                    .calls
                    .into_iter()
                    .find(|record| record.call_id == call_id)
                {
                    *call = record;
                    (self.end_position, self.origin) = (event.position, event.cause.node);
                }
            }
            _ => {}
        }
    }
}

/// Read the journal of a call. It is empty if there was no call, or if it was not journaled.
pub async fn journal(client: &Client, call_id: &str) -> Result<Journal> {
    let mut journal = Journal::default();
    if call_id.is_empty() {
        return Ok(journal);
    }
    let mut events = decoded(
        client,
        EventQuery {
            journal_of: call_id.to_owned(),
            ..Default::default()
        },
    );
    while let Some(event) = events.try_next().await? {
        journal.add(call_id, event);
    }
    Ok(journal)
}
