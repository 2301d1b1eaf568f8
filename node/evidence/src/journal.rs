//! What the log says about a tool call. It has either the start and the end of a call, or a single record. The attempt of a job
//! has its arguments in the submit of the job.

use futures_util::TryStreamExt as _;
use prost::Message as _;
use serde_json::{Map, Value as Json};
use snakepit_client::{Client, EventQuery, JobId};
use snakepit_machine::{CallRecord, Event, Payload, SEALED_PREFIX, stored};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_report::Result;

use crate::payload::values;
use crate::source::decoded;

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
    /// The job whose attempt the call is.
    pub job: Option<JournalJob>,
}

/// The job of an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalJob {
    /// `NAME@SESSION`.
    pub id: String,
    /// Number of the attempt, from 1.
    pub attempt: u32,
    /// Position of the event with the submit.
    pub submit_position: u64,
    /// The call that has submitted the job; empty if no tool has.
    pub submit_call_id: String,
    /// Whether it repeats an ended job, whose steps it has inherited.
    pub is_retry: bool,
}

/// Arguments as text, such as `mode="fast", rate=0.5`.
pub fn arguments_text(arguments: &Map<String, Json>) -> String {
    let pairs = arguments
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

impl Journal {
    /// The kinds of events that [`Self::add`] reads among those of a call.
    pub const EVENTS: [&str; 6] = [
        "CallStarted",
        "CallEnded",
        "CallsRecorded",
        "JobStarted",
        "JobPostponed",
        "JobEnded",
    ];

    /// If the call is the attempt of a job, the query for its submit. Add this event too, after those of the call.
    pub fn submit_query(&self) -> Option<EventQuery> {
        let position = self.job.as_ref()?.submit_position;
        Some(EventQuery::range(position, position))
    }

    /// The encoded request, if the log has it and it is not encrypted.
    pub fn request(&self) -> Option<&[u8]> {
        let is_sealed = self.call.session_id.starts_with(SEALED_PREFIX);
        (!self.arguments.is_empty() && !is_sealed).then_some(&self.arguments)
    }

    /// The arguments by name, if the log has them.
    pub fn named_arguments(&self) -> Option<Map<String, Json>> {
        let request = ExecuteToolRequest::decode(self.request()?).ok()?;
        Some(values::arguments(request))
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
                // Without a code identity, the log only has the version that was expected at the start.
                if !end.code.is_empty() || !end.tool_version.is_empty() {
                    call.tool_version = end.tool_version;
                }
                call.code = end.code;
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
            Payload::JobStarted(start) => {
                self.job = Some(JournalJob {
                    id: JobId::new(start.name, &event.session_id).to_string(),
                    attempt: start.attempt,
                    submit_position: start.submitted,
                    ..JournalJob::default()
                });
                (call.call_id, call.session_id) = (start.call_id, event.session_id);
                (call.pool, call.tool, call.node) = (start.pool, start.tool, start.node);
                call.started_ms = event.time_ms;
                self.start_position = event.position;
            }
            // Without a `CallEnded`, only these say how an attempt has ended.
            Payload::JobPostponed(stored::JobPostponed { call_outcome, .. })
            | Payload::JobEnded(stored::JobEnded { call_outcome, .. })
                if self.end_position == 0 =>
            {
                call.outcome = call_outcome;
                call.duration_us = event.time_ms.saturating_sub(call.started_ms) * 1_000;
                self.end_position = event.position;
            }
            Payload::JobSubmitted(submit) => {
                let Some(job) = &mut self.job else { return };
                (job.submit_call_id, job.is_retry) = (event.cause.call_id, submit.retried > 0);
                (call.principal, self.is_verified) =
                    (event.principal.name, event.principal.verified);
                self.origin = event.cause.node;
                if submit.without_session {
                    call.session_id.clear();
                }
                self.arguments = job_request(submit, &call.session_id);
            }
            _ => {}
        }
    }
}

/// The encoded request of an ordinary call that does what a job does. Encrypted arguments stay as they are.
fn job_request(submit: stored::JobSubmitted, session_id: &str) -> Vec<u8> {
    if session_id.starts_with(SEALED_PREFIX) {
        return submit.arguments;
    }
    let mut rest = ExecuteToolRequest {
        session_id: session_id.to_owned(),
        tool_name: submit.tool,
        metadata: submit.metadata,
        ..Default::default()
    };
    if !submit.pool.is_empty() {
        rest.metadata.insert("pool".into(), submit.pool);
    }
    // Protobuf merges messages that follow each other.
    [submit.arguments, rest.encode_to_vec()].concat()
}

/// Read the journal of a call. It is empty if there was no call, or if it was not journaled.
pub async fn journal(client: &Client, call_id: &str) -> Result<Journal> {
    let mut journal = Journal::default();
    if call_id.is_empty() {
        return Ok(journal);
    }
    let query = EventQuery {
        journal_of: call_id.to_owned(),
        ..Default::default()
    };
    let mut events = decoded(client, query);
    while let Some(event) = events.try_next().await? {
        journal.add(call_id, event);
    }
    if let Some(query) = journal.submit_query()
        && let Some(event) = decoded(client, query).try_next().await?
    {
        journal.add(call_id, event);
    }
    Ok(journal)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Cause, Principal};

    use super::*;

    const ATTEMPT: &str = "job:2:a";

    fn event(session_id: &str, position: u64, payload: Payload) -> Event {
        Event {
            position,
            session_id: session_id.into(),
            revision: position,
            raft_index: position,
            raft_term: 1,
            time_ms: 1_000 * position,
            principal: Principal::default(),
            cause: Cause::default(),
            answer: None,
            payload,
        }
    }

    /// The journal of an attempt that was lost.
    fn lost_attempt(session_id: &str, without_session: bool) -> Journal {
        let started = Payload::JobStarted(stored::JobStarted {
            name: "first".into(),
            submitted: 3,
            tool: "train".into(),
            call_id: ATTEMPT.into(),
            node: 2,
            attempt: 1,
            ..Default::default()
        });
        let postponed = Payload::JobPostponed(stored::JobPostponed {
            call_outcome: "lost".into(),
            ..Default::default()
        });
        let arguments = ExecuteToolRequest {
            binary_parameters: [("data".to_owned(), vec![1, 2].into())].into(),
            metadata: [("a".to_owned(), "b".to_owned())].into(),
            ..Default::default()
        };
        let submitted = Payload::JobSubmitted(stored::JobSubmitted {
            tool: "train".into(),
            pool: "gpu".into(),
            arguments: arguments.encode_to_vec(),
            without_session,
            ..Default::default()
        });
        let mut submitted = event(session_id, 3, submitted);
        submitted.principal.name = "ada".into();
        submitted.cause.call_id = "c-1".into();
        let mut journal = Journal::default();
        journal.add(ATTEMPT, event(session_id, 5, started));
        journal.add(ATTEMPT, event(session_id, 7, postponed));
        let query = journal.submit_query().unwrap();
        assert_eq!((query.from, query.to), (3, 3));
        journal.add(ATTEMPT, submitted);
        journal
    }

    #[test]
    fn an_attempt_leads_to_its_job_and_its_submit() {
        let journal = lost_attempt("s", false);
        let job = JournalJob {
            id: "first@s".into(),
            attempt: 1,
            submit_position: 3,
            submit_call_id: "c-1".into(),
            is_retry: false,
        };
        assert_eq!(journal.job, Some(job));
        assert_eq!((journal.start_position, journal.end_position), (5, 7));
        let call = &journal.call;
        assert_eq!((&*call.principal, &*call.outcome), ("ada", "lost"));
        assert_eq!((call.node, call.duration_us), (2, 2_000_000));
        let request = ExecuteToolRequest::decode(journal.request().unwrap()).unwrap();
        assert_eq!((&*request.session_id, &*request.tool_name), ("s", "train"));
        assert_eq!(request.binary_parameters["data"], [1, 2][..]);
        assert_eq!(Vec::from_iter(request.metadata.values()), ["b", "gpu"]);
    }

    #[test]
    fn a_request_has_a_session_only_if_its_tool_had_one() {
        let journal = lost_attempt("jobs:ada", true);
        let request = ExecuteToolRequest::decode(journal.request().unwrap()).unwrap();
        assert_eq!(request.session_id, "");
        assert_eq!(journal.job.unwrap().id, "first@jobs:ada");
    }

    #[test]
    fn sealed_arguments_are_no_request() {
        let session_id = format!("{SEALED_PREFIX}s");
        assert_eq!(lost_attempt(&session_id, false).request(), None);
    }
}
