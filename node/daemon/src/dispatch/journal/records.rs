//! The journal for `journal = "outcome"`: one record per finished call, batched into few log entries.
//!
//! A response never waits for its record. If the log can't keep up, records are dropped and counted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use snakepit_machine::{
    Body, CallRecord, Commit, CommittedCall, EndCall, ID_BYTES_MAX, Principal, RECORDED_CALLS_MAX,
    RECORDED_READS_MAX, RecordCalls, WorkerLabel,
};
use snakepit_pool::{Reads, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_raft::ProposeError;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::digests::{arguments_digest, digest_unless_sealed, result_digest};
use super::outcome::{add_worker, completion_without_result};
use super::reads::snapshot;
use super::{CallJournal, RETRY_DELAY, StreamTimer, is_temporary};
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::messages::outcome::LoggedOutcome;

/// The capacity of the queue. It fills up when the log is blocked, for example by full disks.
const RECORDS_WAITING_MAX: usize = 8_192;
/// How long to collect records for one entry. A large batch costs little more than a single record.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Counts the records that were dropped because the queue was full or the log rejected them.
const DROPPED_METRIC: &str = "snakepit_journal_dropped_total";

/// Records waiting to be written.
#[derive(Debug)]
pub(super) struct RecordQueue {
    records: mpsc::Sender<CallRecord>,
    /// Taken by the task that writes the records.
    receiver: Mutex<Option<mpsc::Receiver<CallRecord>>>,
    /// The number of drops since the last report.
    dropped: AtomicU64,
}

impl Default for RecordQueue {
    fn default() -> Self {
        let (records, receiver) = mpsc::channel(RECORDS_WAITING_MAX);
        Self {
            records,
            receiver: Mutex::new(Some(receiver)),
            dropped: AtomicU64::new(0),
        }
    }
}

impl RecordQueue {
    fn push(&self, record: CallRecord) {
        if self.records.try_send(record).is_err() {
            metrics::counter!(DROPPED_METRIC).increment(1);
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Logs an error if records were dropped since the last report.
    fn report_dropped(&self) {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::error!(
                dropped,
                "calls were dropped from the journal because {RECORDS_WAITING_MAX} other records were already queued"
            );
        }
    }
}

/// Records a call's completion. If it is dropped early, the call is recorded as cancelled.
pub(crate) struct CallRecorder {
    journal: Arc<CallJournal>,
    record: Option<CallRecord>,
    reads: Option<Arc<Reads>>,
    stream: Option<StreamTimer>,
}

impl CallRecorder {
    pub(crate) fn start(journal: &Arc<CallJournal>, call: &ToolCall) -> Self {
        let started = SystemTime::now().duration_since(UNIX_EPOCH);
        let record = CallRecord {
            call_id: call.call_id.clone(),
            session_id: call.session_id().to_owned(),
            pool: call.pool.clone(),
            tool: call.tool().to_owned(),
            principal: truncate_name(&call.principal.name),
            request_id: call.request_id.clone(),
            arguments_digest: digest_unless_sealed(call.session_id(), || {
                arguments_digest(call, false)
            }),
            started_ms: started.map_or(0, |since| since.as_millis() as u64),
            ..CallRecord::default()
        };
        Self {
            journal: journal.clone(),
            reads: call.reads.clone(),
            stream: StreamTimer::begin(call, journal.replica.id()),
            record: Some(record),
        }
    }

    /// Records the result of a call.
    pub(crate) fn record(mut self, result: &Result<ExecuteToolResponse, Failure>) {
        if let Some(record) = self.record.take() {
            self.journal.records.push(self.with_result(record, result));
        }
    }

    /// Builds the record for a result, so that a commit can include it.
    pub(crate) fn to_record(
        &self,
        result: &Result<ExecuteToolResponse, Failure>,
    ) -> Option<CallRecord> {
        Some(self.with_result(self.record.clone()?, result))
    }

    /// Records nothing, for example because a commit already includes the record.
    pub(crate) fn discard(mut self) {
        self.record = None;
    }

    /// Records the outcome of a call without a response.
    pub(crate) fn record_outcome(mut self, outcome: LoggedOutcome) {
        self.enqueue_outcome(outcome);
    }

    fn with_result(
        &self,
        record: CallRecord,
        result: &Result<ExecuteToolResponse, Failure>,
    ) -> CallRecord {
        let mut record = self.with_completion(record, completion_without_result(result));
        if let Ok(response) = result {
            record.pool.clone_from(&response.pool);
            record.result_digest =
                digest_unless_sealed(&record.session_id, || result_digest(response));
        }
        record
    }

    fn with_completion(&self, mut record: CallRecord, mut end: EndCall) -> CallRecord {
        add_worker(&mut end, self.reads.as_ref(), self.journal.replica.id());
        record.tool_version = WorkerLabel::parse(&end.worker).tool_version.to_owned();
        (record.worker, record.node) = (end.worker, end.node);
        (record.outcome, record.error_type) = (end.outcome, end.error_type);
        (record.duration_us, record.queued_us) = (end.duration_us, end.queued_us);
        let reads = snapshot(self.reads.as_ref());
        (record.reads, record.reads_left_out) = (reads.noted, reads.left_out);
        record
    }

    fn enqueue_outcome(&mut self, outcome: LoggedOutcome) {
        if let Some(mut record) = self.record.take() {
            let mut end = outcome.into_completion("");
            end.pool = std::mem::take(&mut record.pool);
            if let Some(stream) = &self.stream {
                stream.add_to_completion(&mut end);
            }
            record.pool = std::mem::take(&mut end.pool);
            self.journal.records.push(self.with_completion(record, end));
        }
    }
}

impl Drop for CallRecorder {
    fn drop(&mut self) {
        self.enqueue_outcome(LoggedOutcome::Cancelled);
    }
}

impl CallJournal {
    /// Writes queued records until `stop`. Then flushes the queue, and waits for all pending writes of completion
    /// records.
    pub(crate) async fn run_record_writer(self: Arc<Self>, stop: CancellationToken) {
        let receiver = self.records.receiver.locked().take();
        let Some(mut receiver) = receiver else { return };
        let mut records = Vec::new();
        loop {
            let first_records = receiver.recv_many(&mut records, RECORDED_CALLS_MAX);
            if stop.run_until_cancelled(first_records).await.is_none() {
                break;
            }
            let delay = tokio::time::sleep(BATCH_DELAY);
            let _ = stop.run_until_cancelled(delay).await;
            while records.len() < RECORDED_CALLS_MAX
                && let Ok(record) = receiver.try_recv()
            {
                records.push(record);
            }
            self.log_records(&mut records).await;
        }
        // Flush first, because shutdown may time out while waiting for the other calls.
        while let Ok(record) = receiver.try_recv() {
            records.push(record);
        }
        self.log_records(&mut records).await;
        self.tasks.close();
        self.tasks.wait().await;
        receiver.close();
        while receiver.recv_many(&mut records, RECORDED_CALLS_MAX).await > 0 {
            self.log_records(&mut records).await;
        }
    }

    /// Writes records to the log, with as few entries as possible.
    async fn log_records(&self, records: &mut Vec<CallRecord>) {
        let interrupted = records.extract_if(.., |record| is_interrupted(record));
        let session_writes = interrupted.map(|record| self.log_in_session(record));
        let unlogged_records = join_all(session_writes.collect::<Vec<_>>()).await;
        records.extend(unlogged_records.into_iter().flatten());
        while !records.is_empty() {
            let rest = records.split_off(records_per_entry(records));
            let calls = std::mem::replace(records, rest);
            self.records.report_dropped();
            for (record, failure) in write_bisecting(calls, |calls| self.log_entry(calls)).await {
                metrics::counter!(DROPPED_METRIC).increment(1);
                tracing::error!(call_id = record.call_id, %failure, "a call's journal record was rejected");
            }
        }
    }

    /// Writes one entry, retrying until the log accepts or rejects it.
    async fn log_entry(&self, calls: Vec<CallRecord>) -> Result<(), Failure> {
        // A batch mixes the calls of several principals.
        let no_principal = Principal::default();
        let request_id = format!("calls:{}", uuid::Uuid::now_v7());
        let body = Body::RecordCalls(RecordCalls { calls });
        let can_retry = |failure: &Failure| {
            !matches!(
                failure,
                Failure::Rejected(_) | Failure::Propose(ProposeError::TooLarge(_))
            )
        };
        self.propose_with_retries(&no_principal, &request_id, body, can_retry)
            .await
    }

    /// Writes a record as an event of its session. Returns the record if that isn't possible.
    async fn log_in_session(&self, record: CallRecord) -> Option<CallRecord> {
        let principal = Principal {
            name: record.principal.clone(),
            verified: false,
        };
        let request_id = format!("call:{}:record", record.call_id);
        let body = Body::Commit(Commit {
            session_id: record.session_id.clone(),
            call: Some(CommittedCall::Record(record.clone().into())),
            ..Commit::default()
        });
        let logged = self.propose_with_retries(&principal, &request_id, body, is_temporary);
        logged.await.is_err().then_some(record)
    }

    async fn propose_with_retries(
        &self,
        principal: &Principal,
        request_id: &str,
        body: Body,
        can_retry: fn(&Failure) -> bool,
    ) -> Result<(), Failure> {
        loop {
            let proposal = self
                .replica
                .propose_for(principal, request_id, body.clone());
            match proposal.await {
                Err(failure) if can_retry(&failure) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result.map(drop),
            }
        }
    }
}

/// Truncates a name that is too long for the log. A hash suffix keeps different names distinct.
fn truncate_name(name: &str) -> String {
    if name.len() <= ID_BYTES_MAX {
        return name.to_owned();
    }
    let hash = blake3::hash(name.as_bytes()).to_hex();
    let end = format!("…{}", &hash[..32]);
    let prefix_len = name.floor_char_boundary(ID_BYTES_MAX - end.len());
    format!("{}{end}", &name[..prefix_len])
}

/// Whether a call may have made only some of its changes. Such a call is recorded in its session, so that anyone who
/// reads the session's events can tell why the changes are incomplete.
fn is_interrupted(record: &CallRecord) -> bool {
    use LoggedOutcome::{Cancelled, Deadline, Lost};
    let outcome = LoggedOutcome::from_name(&record.outcome);
    !record.session_id.is_empty() && matches!(outcome, Some(Cancelled | Deadline | Lost))
}

/// Writes records, and returns the rejected ones. The log accepts an entry as a whole or not at all, so a rejected
/// batch is bisected.
async fn write_bisecting<F>(
    records: Vec<CallRecord>,
    write: impl Fn(Vec<CallRecord>) -> F,
) -> Vec<(CallRecord, Failure)>
where
    F: Future<Output = Result<(), Failure>>,
{
    let (mut entries, mut rejected) = (vec![records], Vec::new());
    while let Some(mut entry) = entries.pop() {
        match write(entry.clone()).await {
            Ok(()) => {}
            Err(_) if entry.len() > 1 => {
                let second_half = entry.split_off(entry.len() / 2);
                entries.extend([second_half, entry]);
            }
            Err(failure) => rejected.extend(entry.pop().map(|record| (record, failure))),
        }
    }
    rejected
}

/// How many of the leading records fit into one entry, given the limits on calls and on recorded reads.
fn records_per_entry(calls: &[CallRecord]) -> usize {
    let mut reads = 0;
    let fits = |call: &&CallRecord| {
        reads += call.reads.len();
        reads <= RECORDED_READS_MAX
    };
    let calls = calls.iter().take(RECORDED_CALLS_MAX);
    calls.take_while(fits).count().max(1)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::CallRead;

    use super::*;

    #[test]
    fn records_beyond_the_limit_are_dropped_and_counted() {
        let log = RecordQueue::default();
        for _ in 0..RECORDS_WAITING_MAX + 3 {
            log.push(CallRecord::default());
        }
        assert_eq!(log.dropped.load(Ordering::Relaxed), 3);
        let mut receiver = log.receiver.lock().unwrap().take().unwrap();
        assert!(receiver.try_recv().is_ok());
        log.push(CallRecord::default());
        assert_eq!(log.dropped.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn a_rejected_record_does_not_affect_the_others() {
        let record = |node| CallRecord {
            node,
            ..CallRecord::default()
        };
        let written = Mutex::new(Vec::new());
        let write = |entry: Vec<CallRecord>| {
            let nodes: Vec<_> = entry.iter().map(|record| record.node).collect();
            if nodes.contains(&3) {
                return std::future::ready(Err(Failure::Invalid("as asked".into())));
            }
            written.lock().unwrap().extend(nodes);
            std::future::ready(Ok(()))
        };
        let rejected = write_bisecting((0..7).map(record).collect(), write).await;
        assert!(matches!(&rejected[..], [(record, _)] if record.node == 3));
        assert_eq!(*written.lock().unwrap(), [0, 1, 2, 4, 5, 6]);
    }

    #[test]
    fn entries_have_limited_calls_and_reads() {
        let call = |reads: usize| CallRecord {
            reads: vec![CallRead::default(); reads],
            ..CallRecord::default()
        };
        let half = RECORDED_READS_MAX / 2;
        assert_eq!(
            records_per_entry(&[call(half), call(half), call(0), call(1)]),
            3
        );
        assert_eq!(records_per_entry(&[call(0), call(half)]), 2);
        assert_eq!(records_per_entry(&[call(half + 1), call(half)]), 1);
        let many = vec![call(0); RECORDED_CALLS_MAX + 1];
        assert_eq!(records_per_entry(&many), RECORDED_CALLS_MAX);
    }
}
